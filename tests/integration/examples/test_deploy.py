"""The files in `deploy/` are valid, and the commands in them work."""

import contextlib
import json
import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml

from election import open_register
from politics.cli import check
from tests.support.commands import politics
from tests.support.deployments import DEPLOY, MAILER, POLITICS, adapted, status
from tests.support.processes import ROOT, free_port, running
from tests.support.waiting import DEADLINE, until

UNIT = (DEPLOY / "politics@.service").read_text()


def container() -> dict[str, list[list[str]]]:
    """Parse the Containerfile into arguments by instruction."""
    found: dict[str, list[list[str]]] = {}
    for line in (DEPLOY / "Containerfile").read_text().replace("\\\n", "").splitlines():
        if line and not line.startswith("#"):
            instruction, *words = line.split()
            found.setdefault(instruction, []).append(words)
    return found


def exec_form(instruction: str) -> list[str]:
    """Return the command of a Containerfile instruction, without the options before it."""
    text = " ".join(container()[instruction][0])
    return list(json.loads(text[text.index("[") :]))


def unit_setting(name: str) -> list[str]:
    """Return each value that the systemd unit gives a setting."""
    return re.findall(rf"^{name}=(.*)$", UNIT, re.MULTILINE)


def manifests(file: str = "kubernetes.yaml") -> dict[tuple[str, str], dict[str, Any]]:
    """Parse the Kubernetes objects, keyed by kind and name."""
    documents = yaml.safe_load_all((DEPLOY / file).read_text())
    return {(document["kind"], document["metadata"]["name"]): document for document in documents}


def test_systemd_unit_is_valid(tmp_path: Path) -> None:
    assert "%i" in unit_setting("User")[0], "otherwise all instances share one dynamic user"
    program = unit_setting("ExecStart")[0].split()[0]
    (tmp_path / "politics@.service").write_text(UNIT.replace(program, sys.executable))
    verify = ["systemd-analyze", "verify", str(tmp_path / "politics@mailer.service")]
    done = subprocess.run(verify, capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 0, done.stderr
    assert "politics@" not in done.stderr, done.stderr  # an unknown setting is only a warning


def test_unit_is_not_stopped_when_the_oom_killer_ends_a_run() -> None:
    assert "OOMPolicy=continue" in UNIT.splitlines()


def test_command_of_the_unit_sends_notifications(tmp_path: Path, old_store: str) -> None:
    (command,) = re.findall(r"^# +COMMAND=(.*)$", UNIT, re.MULTILINE)
    options = ["--finish-on-stop", "--grace", "5m"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(DEADLINE)
        manager.bind(str(tmp_path / "notify"))
        env = {"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": "200000", "POLITICS_STORE": old_store}
        with running(*adapted(["politics", *command.split(), *options], 0), env=env) as process:
            process.line("sending as leader")
            assert [manager.recv(100), manager.recv(100)] == [b"READY=1", b"WATCHDOG=1"]
            process.popen.send_signal(signal.SIGTERM)
            extension = next(state for state in iter(lambda: manager.recv(100), b"") if state.startswith(b"EXTEND"))
            name, _, microseconds = extension.partition(b"=")
            assert name == b"EXTEND_TIMEOUT_USEC"
            assert 300 < int(microseconds) / 1e6 < 360
            assert process.result()[0] == 0


def test_stopping_the_lock_form_of_the_unit_is_a_success(old_store: str) -> None:
    command = [POLITICS, "lock", "unit", "--store", old_store, "--", "sh", "-c", "echo started; exec sleep 600"]
    with running(*command) as holder:
        holder.line("started")
        with running(*command) as standby:
            standby.line("Waiting for")
            statuses = {standby.stop(), holder.stop()}
    assert statuses == {int(status) for status in unit_setting("SuccessExitStatus")}


def test_unit_keeps_the_local_store_in_its_state_directory(tmp_path: Path) -> None:
    assert unit_setting("StateDirectory") == ["%i"]
    variables = dict(setting.split("=", 1) for setting in unit_setting("Environment"))
    state = variables["XDG_STATE_HOME"].replace("%S", str(tmp_path)).replace("%i", "mailer")
    env = {"XDG_STATE_HOME": state, "HOME": os.devnull, "POLITICS_STORE": "local://"}  # a dynamic user has no home
    with running(POLITICS, "run", f"{MAILER}:Mailer", env=env) as process:
        process.line("this host only")
        process.line("sending as leader")
        assert process.stop() == 0
    assert list((tmp_path / "mailer").glob("*/*.db"))


def test_container_stops_while_its_worker_is_still_importing(tmp_path: Path) -> None:
    """The kernel discards a signal to PID 1 for which it has no handler."""
    (tmp_path / "app.py").write_text("import signal\nprint('importing', flush=True)\nsignal.pause()\n")
    as_pid_1 = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child"]
    with running(*as_pid_1, *exec_form("ENTRYPOINT"), POLITICS, "run", f"{tmp_path}/app.py:Mailer") as process:
        process.line("importing")
        outer = process.popen.pid
        os.kill(int(Path(f"/proc/{outer}/task/{outer}/children").read_text()), signal.SIGTERM)
        assert process.result()[0] == 128 + signal.SIGTERM


def test_health_check_of_the_image_passes_only_while_its_command_runs(old_store: str) -> None:
    port = free_port()
    python, *arguments = (word.replace("9469", str(port)) for word in exec_form("HEALTHCHECK"))
    assert python == "python"

    def check_health() -> int:
        env = {**os.environ, "http_proxy": f"http://127.0.0.1:{free_port()}", "no_proxy": ""}
        return subprocess.run([sys.executable, *arguments], env=env, capture_output=True, timeout=DEADLINE).returncode

    with running(*adapted(exec_form("CMD"), port), env={"POLITICS_STORE": old_store}) as process:
        process.line("sending as leader")
        assert check_health() == 0
    assert check_health() == 1


def test_nagios_and_icinga_checks_report_missing_groups(old_store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(check, "RECHECK_SECONDS", 0.0)
    text = (DEPLOY / "nagios.cfg").read_text()
    (line,) = re.findall(r"command_line +/\S+/politics (.*) --store ", text)
    checks = re.findall(r"check_politics!(.*)", text)
    assert len(checks) == 2
    for entry in checks:
        arguments = f"{secrets.token_hex(4)}-{entry}"  # other tests announce the examples' names
        output = politics(*line.replace("$ARG1$", arguments).split(), "--store", old_store).out
        assert re.search(f"{arguments.split()[0]}: (Not found|The store has no record)", output)
    options = re.findall(r'"(--[a-z-]+)"', (DEPLOY / "icinga2.conf").read_text())
    assert {*options} == {*re.findall(r"--[a-z-]+", text)}


def test_wheel_builds_from_the_files_copied_into_the_image(tmp_path: Path) -> None:
    for *sources, target in container()["COPY"]:
        if sources[0].startswith("--from"):
            break
        for source in sources:
            if (ROOT / source).is_dir():  # other tests may be writing to __pycache__
                shutil.copytree(ROOT / source, tmp_path / target, ignore=shutil.ignore_patterns("__pycache__"))
            else:
                shutil.copy(ROOT / source, tmp_path / target / source)
    build = [sys.executable, "-m", "hatchling", "build", "--target", "wheel"]
    subprocess.run(build, cwd=tmp_path, check=True, capture_output=True, timeout=DEADLINE)
    assert list(tmp_path.glob("dist/*.whl"))


def test_compose_file_is_valid_and_points_at_its_store() -> None:
    file = DEPLOY / "compose.yaml"
    check = [sys.executable, "-m", "check_jsonschema", "--builtin-schema", "vendor.compose-spec", str(file)]
    done = subprocess.run(check, capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 0, done.stdout
    services = yaml.safe_load(file.read_text())["services"]
    mailer = services["mailer"]
    assert mailer["environment"]["POLITICS_STORE"] == f"memcached://{mailer['depends_on'][0]}:11211"
    assert services.keys() >= set(mailer["depends_on"])
    assert (DEPLOY / mailer["build"]["context"] / mailer["build"]["dockerfile"]).samefile(DEPLOY / "Containerfile")


@pytest.mark.parametrize("file", sorted(path.name for path in DEPLOY.glob("kubernetes*.yaml")))
def test_kubernetes_objects_are_valid_and_select_their_pods(file: str) -> None:
    for document in manifests(file).values():
        kubernetes_validate.validate(document, kubernetes_validate.latest_version(), strict=True)
        if "template" in document.get("spec", {}):
            labels = document["spec"]["template"]["metadata"]["labels"]
            assert document["spec"]["selector"]["matchLabels"] == labels


def test_kubernetes_secret_lists_every_store_pod() -> None:
    made = manifests("kubernetes-memcached.yaml")
    stores = made["StatefulSet", "leases"]["spec"]
    url = made["Secret", "mailer"]["stringData"]["POLITICS_STORE"]
    hosts = [f"leases-{number}.{stores['serviceName']}" for number in range(stores["replicas"])]
    assert url == f"quorum+memcached://{','.join(hosts)}"
    assert made["Service", stores["serviceName"]]["spec"]["selector"] == stores["selector"]["matchLabels"]
    assert made["PodDisruptionBudget", "leases"]["spec"]["selector"] == stores["selector"]
    open_register(url).close()


def test_pod_command_passes_its_probes_as_leader_and_standby(old_store: str) -> None:
    pod = manifests()["Deployment", "mailer"]["spec"]["template"]["spec"]
    (mailer,) = pod["containers"]
    assert mailer["args"] == exec_form("CMD")
    assert "command" not in mailer, "it would replace the image's init"
    (port,) = mailer["ports"]
    assert str(port["containerPort"]) in mailer["args"]
    with contextlib.ExitStack() as stack:
        for _ in range(2):
            here = free_port()
            process = stack.enter_context(running(*adapted(mailer["args"], here), env={"POLITICS_STORE": old_store}))
            process.line(f"metrics on port {here}")
            for probe in (mailer["livenessProbe"], mailer["readinessProbe"]):
                assert probe["httpGet"]["port"] == port["name"]
                until(lambda port=here, path=probe["httpGet"]["path"]: status(port, path) == 200, "a healthy pod")
                assert status(here, probe["httpGet"]["path"], "::1") == 200
