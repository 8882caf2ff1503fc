"""The manifests in `deploy/`, and applications that use `kubernetes://` with a service account."""

import contextlib
import json
import sys

import pytest

from election import Candidate, LeasePolicy
from election.register import prefixed
from election.stores.kubernetes.leases import object_name
from tests.support.commands import politics
from tests.support.deployments import DEPLOY, MAILER, adapted, status
from tests.support.processes import free_port, running
from tests.support.servers.kubernetes import controller_manager_command
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.xdist_group("kubernetes pods")

IN_POD = """
import pathlib, sys
from kubernetes.config import incluster_config
from election.stores.kubernetes import connection
from politics.cli import main

connection.SERVICE_ACCOUNT_DIRECTORY = directory = pathlib.Path(sys.argv.pop(1))
incluster_config.SERVICE_TOKEN_FILENAME = str(directory / "token")
incluster_config.SERVICE_CERT_FILENAME = str(directory / "ca.crt")
main()
"""
APPLICATION = """
from politics import Scheduler, ShardWorker

jobs = Scheduler("shop")

@jobs.every(1)
def bill(term):
    print("billing", flush=True)

class Shards(ShardWorker):
    group, shards = "shards", 4

    def perform(self, shard, term):
        print(f"owning shard {shard}", flush=True)
        term.lost.wait()
"""


class Deployment:
    """deploy/kubernetes.yaml, applied to a new namespace that enforces the restricted Pod Security Standard."""

    def __init__(self, api, namespace, directory):
        self.api, self.namespace, self.directory = api, namespace, directory
        api.kubectl("create", "namespace", namespace)
        api.kubectl("label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")
        self.kubectl("apply", "-f", DEPLOY / "kubernetes.yaml", "-f", DEPLOY / "kubernetes-leader.yaml")
        controllers = "--controllers=deployment,replicaset", "--leader-elect=false"
        with running(*controller_manager_command(api, *controllers)):
            until(lambda: len(self.pods()) == 3, "the API server to admit the pods")
        (directory / "ca.crt").write_bytes(api.ca.read_bytes())
        (directory / "namespace").write_text(namespace)
        self.rotate_token()

    def kubectl(self, *arguments):
        return self.api.kubectl("-n", self.namespace, *arguments)

    def pods(self, selector="app=mailer"):
        pods = json.loads(self.kubectl("get", "pods", "-l", selector, "-o", "json"))["items"]
        return {pod["metadata"]["name"]: pod["spec"] for pod in pods}

    def rotate_token(self, *options):
        account = next(iter(self.pods().values()))["serviceAccountName"]
        (self.directory / "new").write_text(self.kubectl("create", "token", account, *options).strip())
        (self.directory / "new").replace(self.directory / "token")

    def run(self, name, port, *arguments):
        """Run a pod's container as a local process, with its own arguments unless others are given."""
        (container,) = self.pods()[name]["containers"]
        fields = {"metadata.name": name, "metadata.namespace": self.namespace}
        env = {
            item["name"]: item.get("value") or fields[item["valueFrom"]["fieldRef"]["fieldPath"]]
            for item in container["env"]
        }
        env |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(self.api.port)}
        arguments = arguments or adapted(container["args"], port)[1:]
        return running(sys.executable, "-c", IN_POD, self.directory, *arguments, "--lease-ttl", "3", env=env)


@pytest.fixture(scope="module")
def deployment(cluster, tmp_path_factory):
    return Deployment(cluster.api, "shop", tmp_path_factory.mktemp("serviceaccount"))


def test_pod_leads_and_is_ready_only_while_its_token_and_the_api_server_work(cluster, deployment):
    deployment.kubectl("create", "secret", "generic", "revocable")
    deployment.rotate_token("--bound-object-kind=Secret", "--bound-object-name=revocable")
    port = free_port()
    with deployment.run(next(iter(deployment.pods())), port) as pod:
        pod.line("sending as leader")
        assert f"_{pod.popen.pid}_" in deployment.kubectl("get", "lease", "mailer")
        assert status(port, "/readyz") == 200

        deployment.kubectl("delete", "secret", "revocable")
        pod.line("responded 401")
        until(lambda: status(port, "/readyz") == 503)
        deployment.rotate_token()
        until(lambda: status(port, "/readyz") == status(port, "/leader") == 200)

        cluster.freeze()
        try:
            until(lambda: status(port, "/readyz") == 503)
            assert status(port, "/healthz") == 200
        finally:
            cluster.thaw()
        until(lambda: status(port, "/readyz") == 200)
        assert "politics/kind=data" not in deployment.kubectl("get", "lease", "--show-labels"), "it has announced"
        assert pod.stop() == 0


def test_service_selects_the_new_leader_after_a_crash(deployment):
    selector = json.loads(deployment.kubectl("get", "service", "mailer-leader", "-o", "json"))["spec"]["selector"]

    def selected():
        return list(deployment.pods(",".join(map("=".join, selector.items()))))

    with contextlib.ExitStack() as stack:
        pods = {
            name: stack.enter_context(deployment.run(name, 0, "run", f"{DEPLOY}/leader_label.py:LeaderLabel"))
            for name in list(deployment.pods())[:2]
        }
        (leader,) = until(selected)
        pods.pop(leader).kill()
        until(lambda: selected() == list(pods))


def test_memcached_manifest_is_accepted(cluster, namespace):
    cluster.api.kubectl("-n", namespace, "apply", "--dry-run=server", "-f", DEPLOY / "kubernetes-memcached.yaml")


def test_schedulers_shards_locks_and_commands_work_under_a_prefix(cluster, namespace, url, tmp_path):
    (tmp_path / "shop.py").write_text(APPLICATION)
    store = "--store", f"{url}&prefix=staging&announce=yes"
    command = sys.executable, "-m", "politics"
    targets = f"{tmp_path}/shop.py:jobs", f"{tmp_path}/shop.py:Shards"
    with running(*command, "run", *targets, *store, "--lease-ttl", "3") as application:
        with running(*command, "lock", "nightly", *store, "--ttl", "2", "--", "echo", "locked") as lock:
            assert lock.result()[0] == 0, lock.lines
            lock.line("locked")
        for text in ("billing", *(f"owning shard {shard}" for shard in range(4))):
            application.line(text)
        assert "shop/bill" in politics("status", *store).out
        until(lambda: "politics/kind=data" in cluster.api.kubectl("-n", namespace, "get", "lease", "--show-labels"))
        until(lambda: "done" in politics("history", "shop/bill", "--json", *store).out)
        assert application.stop() == 0
    assert "shop/bill" not in politics("status", "--store", url).out
    assert "etcd restore" not in politics("doctor", *store).said
    report = politics("doctor", *store, "--lease-ttl", "2m").said
    assert "etcd restore" in report
    assert "sends change notifications" in report


@pytest.mark.parametrize(("option", "after_stop"), [("", 2), ("&announce=no", 0)])
def test_check_notices_a_stopped_scheduler_unless_announcements_are_off(url, tmp_path, option, after_stop):
    def check():
        return politics("status", "--check", "shop", *store, **no_multicast)

    (tmp_path / "shop.py").write_text(APPLICATION.replace("every(1)", 'cron("0 3 1 1 *")'))
    store = "--store", url + option
    no_multicast = {"POLITICS_INTERFACES": "203.0.113.1"}
    command = sys.executable, "-m", "politics", "run", f"{tmp_path}/shop.py:jobs", *store, "--lease-ttl", "3"
    with running(*command, env=no_multicast) as application:
        until(lambda: "next tick" in check().out)
        assert application.stop() == 0
    assert check().status == after_stop


def test_standby_is_not_ready_until_its_role_lets_it_lead(cluster, opened):
    cluster.api.add_namespace("rollout", verbs=["get", "create", "update"])
    admin = opened(f"kubernetes://rollout?kubeconfig={cluster.api.admin_kubeconfig}&prefix=a&timeout=10")
    port, store = free_port(), cluster.url_of("rollout") + "&prefix=a&timeout=10"
    command = "run", f"{MAILER}:Mailer", "--store", store, "--lease-ttl", "3", "--metrics-port", str(port)
    with (
        Candidate(admin, "mailer", LeasePolicy(3)).campaign(DEADLINE),
        running(sys.executable, "-m", "politics", *command) as pod,
    ):
        pod.line("cannot patch Leases")
        assert (status(port, "/readyz"), status(port, "/healthz")) == (503, 200)
        names = f"--resource-name={object_name(prefixed('a', 'mailer'))}"
        cluster.api.kubectl("-n", "rollout", "create", "role", "patch", "--verb=patch", "--resource=leases", names)
        cluster.api.kubectl("-n", "rollout", "create", "rolebinding", "patch", "--role=patch", "--user=worker")
        until(lambda: status(port, "/readyz") == 200)
