"""URLs, Lease objects, error responses and backups."""

import contextlib
import json
import shlex
import subprocess
import threading
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from election import BadStoreURL, Candidate, LeasePolicy, NotElected, StoreUnavailable, look, open_register
from election.record import State
from election.stores.kubernetes import register as register_module
from election.stores.kubernetes import session
from tests.support.registers import permanent_error, read_error, retry_until_available, wait_for_cell
from tests.support.servers.proxy import Proxy
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.xdist_group("kubernetes store")


@pytest.mark.parametrize(
    ("invalid", "keyword"),
    [
        ("kubernetes://api.example.com:6443", "NAMESPACE"),
        ("kubernetes://Shop", "NAMESPACE"),
        ("kubernetes://shop/leases", "NAMESPACE"),
        ("kubernetes://?kubeconfig=/missing", "not a file"),
        ("kubernetes://?announce=maybe", "yes or no"),
        ("kubernetes://?namespace=shop", "unknown option"),
    ],
)
def test_invalid_url_is_rejected(invalid, keyword):
    with pytest.raises(BadStoreURL, match=keyword):
        open_register(invalid)


def test_context_selects_the_namespace_unless_the_url_has_one(cluster, opened, monkeypatch):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setenv("KUBECONFIG", str(cluster.api.kubeconfig))
    default, other = opened(cluster.url).identity(), opened(cluster.other_url).identity()
    assert opened("kubernetes://").identity() == opened("kubernetes://default?context=other").identity() == default
    assert opened("kubernetes://?context=other").identity() == other
    assert "kubeconfig" in permanent_error("kubernetes://?context=missing")


def test_kubectl_shows_the_holder_and_its_labels_survive(cluster, namespace, url, opened):
    register = opened(url)
    assert Candidate(register, "mailer", LeasePolicy(3)).attempt() is None
    assert "(vacant)" in cluster.api.kubectl("-n", namespace, "get", "lease")
    with Candidate(register, "mailer", LeasePolicy(3)).campaign(DEADLINE):
        record = look(register, "mailer")
        assert f"{record.host}_{record.pid}_" in cluster.api.kubectl("-n", namespace, "get", "lease")
        cluster.api.kubectl("-n", namespace, "label", "lease", "mailer", "team=shop")
    lease = json.loads(cluster.api.kubectl("-n", namespace, "get", "lease", "mailer", "-o", "json"))
    assert (lease["spec"]["holderIdentity"], lease["spec"]["leaseTransitions"]) == ("", 1)
    assert lease["metadata"]["labels"]["team"] == "shop"


@pytest.mark.parametrize(
    "edit", [["delete"], ["patch", "--type=merge", '--patch={"spec":{"holderIdentity":""}}']], ids=["delete", "clear"]
)
def test_leader_survives_a_forced_election(cluster, namespace, url, opened, edit):
    with Candidate(opened(url), "mailer", LeasePolicy(3)).campaign(DEADLINE) as term:
        cluster.api.kubectl("-n", namespace, *edit, "lease", "mailer")
        standby = opened(url)
        with pytest.raises(NotElected):
            Candidate(standby, "mailer", LeasePolicy(3)).campaign(0.5)
        until(lambda: look(standby, "mailer").state is State.HELD)
        assert look(standby, "mailer").fence == term.fence
        assert term.valid


@pytest.mark.parametrize("role", ["missing", "incomplete"])
def test_denial_prints_the_commands_that_fix_it_and_is_permanent_only_if_it_lasts(cluster, opened, monkeypatch, role):
    namespace = f"{role}-role"
    cluster.api.kubectl("create", "namespace", namespace)
    if role == "incomplete":
        cluster.api.kubectl("-n", namespace, "create", "role", "politics", "--verb=watch", "--resource=leases")
    register = opened(cluster.url_of(namespace))
    assert not read_error(register).permanent
    monkeypatch.setattr(session, "DENIAL_GRACE_SECONDS", 0.0)
    error = read_error(register)
    assert error.permanent
    script = str(error).partition("Role: ")[2].replace("kubectl", shlex.join(cluster.api.kubectl_command()))
    subprocess.run(["sh", "-ec", script], check=True, timeout=DEADLINE)
    retry_until_available(register.names)
    assert register.remove([("a", register.swap("a", b"2", register.swap("a", b"1", None)))]) == 1


def test_missing_watch_permission_is_logged(cluster, opened, caplog, monkeypatch):
    monkeypatch.setattr(register_module, "WATCH_DENIALS_BEFORE_WARNING", 2)
    cluster.api.add_namespace("no-watch", verbs=["get"])
    hints = opened(cluster.url_of("no-watch")).watch("a", lambda: None)
    until(lambda: "create role" in caplog.text)
    assert not hints.live


def test_missing_list_permission_is_permanent_at_once(cluster, opened):
    """Otherwise `politics status --check` would take it for a failed listing, and never be OK."""
    cluster.api.add_namespace("no-list", verbs=["get"])
    with pytest.raises(StoreUnavailable, match="403") as caught:
        opened(cluster.url_of("no-list") + "&timeout=10").names()
    assert caught.value.permanent


def test_missing_namespace_is_an_error_and_not_a_conflict(cluster, opened):
    register = opened(f"kubernetes://missing?kubeconfig={cluster.api.admin_kubeconfig}")
    with pytest.raises(StoreUnavailable, match="create namespace missing") as caught:
        register.swap("a", b"", None)
    assert caught.value.permanent


def test_invalid_write_is_an_error_and_not_a_conflict(url, opened):
    register = opened(url)
    with pytest.raises(StoreUnavailable, match="422"):
        register.swap("a", b"x" * 300_000, register.swap("a", b"", None))


def test_untrusted_certificate_is_a_permanent_error(cluster, tmp_path):
    config = json.loads(cluster.api.kubeconfig.read_text())
    del config["clusters"][0]["cluster"]["certificate-authority"]
    (tmp_path / "config").write_text(json.dumps(config))
    assert "certificate" in permanent_error(f"kubernetes://?kubeconfig={tmp_path}/config")


@contextlib.contextmanager
def responding(status):
    """Run a server that responds to everything with `status` in plain text. Yield its port and its requests."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self.path)
            self.send_response(status)
            self.send_header("Retry-After", "1")
            self.end_headers()
            self.wfile.write(b"Please try again later.\n")

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server.server_port, requests
        server.shutdown()


@pytest.mark.parametrize(("status", "sent"), [(429, 1), (503, 3), (404, 3)])
def test_plain_text_error_is_temporary_and_a_429_pauses_requests(cluster, opened, monkeypatch, status, sent):
    now = [0.0]
    monkeypatch.setattr(session, "uptime", lambda: now[0])
    with responding(status) as (port, requests):
        register = opened(cluster.url_through(port))
        assert not any(read_error(register).permanent for _ in range(3))
        assert len(requests) == sent
        now[0] += session.THROTTLE_SECONDS
        read_error(register)
        assert len(requests) == sent + 1


def test_many_leases_are_polled_with_one_request_and_a_warning(cluster, opened, caplog):
    with Proxy(cluster.port) as proxy:
        register = opened(cluster.url_through(proxy.port) + "&timeout=10")
        names = [f"shop/{number}" for number in range(register_module.MAX_LEASES + 1)]
        register.versions(names[1:])
        assert proxy.sent(b"GET /apis") == 1
        assert "overload" not in caplog.text
        register.versions(names)
        assert "overload" in caplog.text


def test_listing_spans_pages(url, opened, monkeypatch):
    monkeypatch.setattr(register_module, "PAGE_SIZE", 2)
    register = opened(url)
    for name in "abcde":
        register.swap(name, b"", None)
    assert register.names() == list("abcde")


def test_lease_recreated_from_a_backup_is_not_free(cluster, namespace, url, opened):
    register = opened(url)
    Candidate(register, "mailer", LeasePolicy(1)).campaign(DEADLINE).resign()
    assert look(register, "mailer").state is State.OPEN
    backup = cluster.api.kubectl("-n", namespace, "get", "lease", "mailer", "-o", "json")
    cluster.api.kubectl("replace", "--force", "-f", "-", stdin=backup)
    assert look(register, "mailer").foreign


def test_version_from_before_an_etcd_restore_is_rejected(cluster, url, opened, tmp_path):
    register = opened(url)
    first = register.swap("a", b"backed up", None)
    cluster.etcd.save(tmp_path / "backup")
    lost = register.swap("a", b"lost", first)
    cluster.stop()
    cluster.etcd.restore(tmp_path / "backup")
    cluster.start()
    assert wait_for_cell(register).data == b"backed up"
    current = register.swap("a", b"current", first)
    assert current.uid == lost.uid
    # The API server's own writes decide whether the revision is really reused, so force that.
    assert register.swap("a", b"late", replace(lost, resource_version=current.resource_version)) is None
    assert register.read("a").data == b"current"
