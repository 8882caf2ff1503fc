"""A store's password is in nothing that Sentry would send, and in nothing that we print."""

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from election import open_register
from politics.cli import COMMANDS
from tests.support import plugin_store
from tests.support.accounts import Account
from tests.support.commands import politics
from tests.support.processes import ROOT, free_port
from tests.support.sentry_program import BROKER_USES, USES
from tests.support.servers.base import data_directory
from tests.support.servers.etcd import Etcd
from tests.support.servers.memcached import Memcached
from tests.support.servers.redis import RedisServer
from tests.support.waiting import DEADLINE, STEADY_TTL, until

pytestmark = pytest.mark.timeout(10 * DEADLINE)  # on a busy host, MySQL alone can take 100 s to start

MARK = "k7Qw2zXp9v"
SQL = ("postgresql", "mysql")
SERVERS = (*SQL, "redis", "memcached", "etcd", "zookeeper")
NO_MDNS = {"POLITICS_INTERFACES": "127.0.0.1"}
APPLICATION = """
import argparse, logging, os
import politics
from politics.jobs import Jobs
from tests.support.sentry_program import start_sentry

start_sentry()
jobs = Jobs(os.environ["URL"]) if os.environ["URL"].startswith(("postgresql", "mysql")) else None

class Mailer(politics.TokenWorker):
    group = "mailer"
    announce = False

    def perform(self, term):
        argparse.ArgumentParser().parse_args()
        logging.error("an event with the job's stack")
        raise KeyError("an event with its traceback")

def server():
    return []

if jobs:
    jobs.task(server)
"""


@contextlib.contextmanager
def refusing_server(kind: str, server_of: Callable[[str], Any], folder: Path) -> Iterator[str]:
    """Yield a URL with the marked password, which its server rejects."""
    if kind in (*SQL, "redis"):
        account = Account(kind, server_of(kind), folder)
        yield account.url.partition("?")[0].replace("@", f":{MARK}@")
    elif kind == "redis without AUTH":  # its error quotes the arguments of the login
        with RedisServer() as server:
            server.stop()
            server._command += ["--rename-command", "AUTH", "", "--rename-command", "HELLO", ""]
            server.launch()
            until(lambda: subprocess.run(["redis-cli", "-p", str(server.port), "ping"], capture_output=True).stdout)
            yield f"redis://app:{MARK}@{server.address}"
    elif kind == "memcached":
        users = data_directory("users") / "users"
        users.write_text("app:another\n")
        users.parent.chmod(0o755)
        with Memcached("-Y", str(users)) as server:
            server._temporary = users.parent
            yield f"memcached://app:{MARK}@{server.address}"
    elif kind == "etcd":
        with Etcd("--bcrypt-cost", "4") as server:
            server.control("user", "add", "root:another")
            server.control("auth", "enable")
            yield f"etcd://root:{MARK}@{server.address}"
    elif kind == "zookeeper":
        url = f"zookeeper://app:{MARK}@{server_of(kind).address}/{folder.name}"
        with contextlib.closing(open_register(url.replace(MARK, "another"))) as owner:
            owner.identity()
        yield url
    else:
        yield f"plugin://stranger:{MARK}@localhost{folder}/cells.db"


@pytest.fixture
def url(request: pytest.FixtureRequest, server_of: Callable[[str], Any], tmp_path: Path) -> Iterator[str]:
    kind, fault = request.param.split(", ")
    plugin_store.install(tmp_path, "plugin", {"plugin": "tests.support.plugin_store:Minimal"})
    down = f"{kind}://app:{MARK}@127.0.0.1:{free_port()}{'' if kind in ('redis', 'memcached') else '/app'}"
    if fault == "refused":
        with refusing_server(kind, server_of, tmp_path) as refused:
            yield refused
    elif fault == "invalid":
        yield f"{down}?timeout=never"
    elif kind == "plugin":
        yield f"plugin://app:{MARK}@localhost{tmp_path}/missing/cells.db"
    elif kind == "kubernetes":
        config = {
            "current-context": "shop",
            "contexts": [{"name": "shop", "context": {"cluster": "shop", "user": "app"}}],
            "clusters": [{"name": "shop", "cluster": {"server": f"https://127.0.0.1:{free_port()}"}}],
            "users": [{"name": "app", "user": {"token": MARK}}],
        }
        if fault == "bad certificate":
            config["users"] = [{"name": "app", "user": {"token": MARK, "client-certificate": "missing.pem"}}]
        (tmp_path / "kubeconfig").write_text(json.dumps(config))
        yield f"kubernetes://shop?kubeconfig={tmp_path}/kubeconfig"
    elif kind == "redis+sentinel":
        yield f"{down}?sentinel_password={MARK}"
    else:
        yield down


def on(*usual: str, nightly: list[str]) -> pytest.MarkDecorator:
    """Parametrize `url` with pairs of a store and a fault."""
    rare = [pytest.param(pair, marks=pytest.mark.nightly) for pair in nightly if pair not in usual]
    return pytest.mark.parametrize("url", [*usual, *rare], indirect=True)


def faults_of(*kinds: str) -> list[str]:
    return [f"{kind}, {fault}" for kind in kinds for fault in ("outage", "refused")]


class Program:
    """`tests.support.sentry_program`, with its events and its output in `folder`."""

    def __init__(self, folder: Path, url: str, *arguments: str) -> None:
        self._events = folder / "events"
        self._output = folder / "output"
        self._events.touch()
        (folder / "shop.py").write_text(APPLICATION)
        path = os.pathsep.join([os.environ.get("PYTHONPATH", ""), str(ROOT), str(folder)])
        environment = os.environ | NO_MDNS | {"URL": url, "EVENTS": str(self._events), "PYTHONPATH": path}
        command = [sys.executable, "-m", "tests.support.sentry_program", *arguments]
        with self._output.open("w") as output:
            self.process = subprocess.Popen(command, cwd=folder, env=environment, stdout=output, stderr=output)

    def __enter__(self) -> "Program":
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    @property
    def text(self) -> str:
        return self._events.read_text() + self._output.read_text()

    def events(self) -> list[dict[str, Any]]:
        return [item for item in map(json.loads, self._events.read_text().splitlines()) if "platform" in item]

    def assert_no_leak(self) -> None:
        assert {place for event in self.events() for place in places_of_mark(event, "event")} == set()
        assert MARK not in self.text


def places_of_mark(value: object, place: str) -> Iterator[str]:
    """Yield where in an event the password is, such as a function's variable."""
    if isinstance(value, dict):
        if "function" in value:
            place = f"{value['module']}.{value['function']}"
        for key, item in value.items():
            yield from places_of_mark(item, f"{place}/{key}")
    elif isinstance(value, list):
        for item in value:
            yield from places_of_mark(item, place)
    elif MARK in str(value):
        yield place


@on(
    "redis, refused",
    "postgresql, refused",
    "mysql, invalid",
    nightly=[
        *faults_of(*SERVERS, "plugin"),
        "redis+sentinel, outage",
        "redis without AUTH, refused",
        "kubernetes, outage",
        "kubernetes, bad certificate",
    ],
)
def test_library(url: str, tmp_path: Path) -> None:
    with Program(tmp_path, url, "library") as program:
        assert program.process.wait(10 * DEADLINE) == 0, program.text[-2000:]
    program.assert_no_leak()
    assert {event["tags"]["use"] for event in program.events()} == USES.keys()
    raised = [event["exception"]["values"][-1] for event in program.events() if "exception" in event]
    assert [error["value"] for error in raised if error["module"] is None] == []  # such as a typo in the program


def test_broker(tmp_path: Path) -> None:
    with Program(tmp_path, f"amqp://app:{MARK}@127.0.0.1:{free_port()}/shop", "broker") as program:
        assert program.process.wait(10 * DEADLINE) == 0, program.text[-2000:]
    program.assert_no_leak()
    assert {event["tags"]["use"] for event in program.events()} == BROKER_USES.keys()


@on("postgresql, refused", nightly=faults_of(*SERVERS))
@pytest.mark.parametrize(
    "command",
    [
        "run shop.py --store=URL",
        "share shop.py --store URL",
        "work shop.py:jobs",
        "dashboard --port 0 --store URL",
        "register distributed://shop/Web --url http://localhost:1 --store URL",
    ],
)
def test_command_that_keeps_running(url: str, command: str, tmp_path: Path) -> None:
    with Program(tmp_path, url, *command.replace("URL", url).split()) as program:
        until(lambda: program.process.poll() is not None or "127.0.0.1:" in program.text)
        program.process.terminate()
        program.process.wait(DEADLINE)
    assert "Usage:" not in program.text
    program.assert_no_leak()


@pytest.mark.parametrize("options", [[], ["--isolate-runs"]], ids=["thread", "isolated"])
def test_failing_job_and_a_later_outage(options: list[str], tmp_path: Path) -> None:
    with RedisServer() as server:
        server.client.config_set("requirepass", MARK)
        url = f"redis://:{MARK}@{server.address}"
        timing = ["--lease-ttl", str(STEADY_TTL), "--iteration-length", "5"]
        with Program(tmp_path, url, "run", "shop.py", "--store", url, *timing, *options) as program:
            until(lambda: '"type":"KeyError"' in program.text)
            server.stop()
            until(lambda: "is unavailable" in program.text)
            program.process.terminate()
            program.process.wait(DEADLINE)
    assert "an event with the job's stack" in program.text
    program.assert_no_leak()


BRIEF_COMMANDS = [
    "lock report --wait 0 --store URL -- true",
    "status --store URL",
    "status mailer --json --store URL",
    "status mailer --check --store URL",
    "history mailer --store URL",
    "doctor --store URL",
    "pause mailer --store URL",
    "resume mailer --store URL",
    "trigger mailer --store URL",
    "cancel mailer --store URL",
    "resign mailer --store URL",
    "forget mailer --store URL",
    "jobs list --database URL",
    "feeds list orders --store URL",
    "services --store URL",
    "lookup Prices --store URL",
    "call Prices quote --store URL",
    "borrow Printer --store URL -- true",
]


@on("mysql, refused", nightly=faults_of(*SERVERS))
def test_brief_commands(url: str) -> None:
    for command in BRIEF_COMMANDS:
        result = politics(*command.replace("URL", url).split(), **NO_MDNS)
        # `status` exits with 0 if it discovers another test's worker.
        assert result.status != 0 or "unreachable" in result.out, command
        assert "--help" not in result.said, command
        assert MARK not in result.out + result.err, command


@pytest.mark.parametrize("password", [MARK, f"it's ({MARK}) \"\\ {MARK}", MARK * 30], ids=["plain", "odd", "long"])
def test_url_in_the_wrong_place_is_a_usage_error(password: str) -> None:
    url = f"redis://app:{password}@127.0.0.1:{free_port()}"
    lines = [[url], ["run", "shop.py", "--grace", url], ["run", "shop.py", f"--log-level={url}"], ["lock", "--", url]]
    lines += [["lock", url, "--", "true"], ["feeds", "list", url], ["jobs", "show", url], ["status", "--check", url]]
    lines += [[command, *[url] * count] for command in COMMANDS for count in (1, 3) if command != "lock"]
    for words in lines:
        result = politics(*words)
        assert result.status == (3 if "--check" in words else 2), words
        assert MARK not in result.out + result.err, words
    said = politics("history", url).said
    assert "--store" in said
    assert "history --help" in said
