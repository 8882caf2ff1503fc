"""The examples for remote objects, services and `politics share`."""

import contextlib
import re
import secrets
import subprocess
import sys
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from discovery import RingFinger, RingServer
from discovery.rings import find
from politics import Shared
from tests.support import warm
from tests.support.processes import ROOT, Process, running
from tests.support.waiting import DEADLINE, until

EXAMPLES = ROOT / "examples"


def command(name: str, *arguments: str) -> list[str]:
    return [sys.executable, "-u", str(EXAMPLES / f"{name}.py"), *arguments]


def example(name: str, *arguments: str, whole_lines: bool = False) -> list[str]:
    """Run an example and return its output lines. Use `whole_lines` if its child processes print too."""
    run = command(name, *arguments)
    if not arguments:  # it starts its own child processes
        run[2:2] = ["-m", "tests.support.programs.warm_parent"]
    if whole_lines:
        run.remove("-u")  # unbuffered output writes the newline separately
    return warm.run(run, stdout=subprocess.PIPE, text=True, timeout=DEADLINE, check=True).stdout.splitlines()


def test_hello_is_answered_by_another_process() -> None:
    proxy, greeting = example("remote/hello")
    assert re.fullmatch(r"<Proxy remote://127\.0\.0\.1:\d+/[\w-]{20,}>", proxy)
    assert re.fullmatch(r"Hello, world! Yours, \d+", greeting)


def test_hello_with_separate_server_and_client() -> None:
    with running(*command("remote/hello", "server")) as server:
        _, greeting = example("remote/hello", "client", server.line("remote://"))
        assert greeting == f"Hello, world! Yours, {server.popen.pid}"


def test_invalid_arguments_print_the_usage() -> None:
    run = warm.run(command("remote/hello", "clinet"), capture_output=True, text=True, timeout=DEADLINE)
    assert run.returncode == 1
    assert "[server | client ADDRESS]" in run.stderr


def test_remote_logger_writes_on_the_server() -> None:
    with running(*command("remote/logger", "server")) as server:
        (output,) = example("remote/logger", "client", server.line("remote://"))
        pid = re.findall(r"\d+", output)[0]
        server.line(f"{server.popen.pid} INFO process {pid} started")
        server.line(f"{server.popen.pid} WARNING process {pid} has nothing to do")


def test_by_value_sends_a_copy() -> None:
    unknown, fails, *copy = example("remote/users_by_value")
    assert unknown == "<Unknown __main__.User id=1, username='user 1'>"
    assert all(text in fails for text in ("the call fails", "__main__.User", "'greeting'", "by_value"))
    assert copy == [
        "the copy says: I am alice",
        "the server still says: I am user 1",
    ]


def test_by_reference_changes_the_object_on_the_server() -> None:
    found, unset, again, same = example("remote/users_by_reference")
    assert found == "found user 1"
    assert unset.startswith("cannot be set: ")
    assert again == "found again: alice"
    assert same == "the same object: True"


def test_only_public_methods_can_be_called() -> None:
    knocked, *refused, guess = example("remote/unsafe_evaluation")
    assert knocked == "knock: who is there? __import__('os').getpid()"
    assert len(refused) == 8
    for line in refused:
        assert re.match(r"(\S+): NoSuchMethod: Vault has no public method '\1'", line)
    assert guess.startswith("a guess: NoSuchObject")


def test_most_specific_access_rule_wins() -> None:
    assert example("remote/access_list") == [
        "deny all allow 127.0.0.1: Hello, world!",
        "deny all allow 192.0.2.0/24: rejected",
        "deny 127.0.0.1: rejected",
        "allow all deny 127.0.0.1: rejected",
        "deny 127.0.0.1 allow all: rejected",
        "deny 127.0.0.0/8 allow 127.0.0.1: Hello, world!",
    ]


def test_tls_and_mutual_tls_reject_untrusted_peers() -> None:
    first, trusting, wrong_ca, plain, second, known, unknown, untrusted = example("remote/tls")
    assert first == "Server authentication:"
    assert trusting.endswith(": Hello, world!")
    assert "certificate verify failed" in wrong_ca
    assert "only one side speaks TLS" in plain
    assert second == "Mutual TLS:"
    assert known.endswith(": Hello, world!")
    assert "certificate required" in unknown
    assert "unknown ca" in untrusted


def test_certificates_are_signed_for_an_ip_or_a_hostname(tmp_path: Path) -> None:
    example("remote/certificates", str(tmp_path), "server=192.0.2.5", "client=worker.example.com")
    for name, host in (("server", "192.0.2.5"), ("client", "worker.example.com")):
        check = ["openssl", "verify", "-CAfile", "ca.pem", f"{name}.pem"]
        warm.run(check, cwd=tmp_path, check=True, capture_output=True, timeout=DEADLINE)
        show = ["openssl", "x509", "-in", f"{name}.pem", "-noout", "-ext", "subjectAltName"]
        assert host in warm.run(show, cwd=tmp_path, check=True, capture_output=True, text=True).stdout


def test_returned_reference_expires_when_idle() -> None:
    with running(*command("remote/keeping", "server")) as server:
        address = server.line("/HW:notes")
        assert example("remote/keeping", "client", address) == [
            *["after 599 s more: buy milk"] * 3,
            "after 601 s more: expired",
            "still served: buy bread",
        ]


def test_ring_logger_is_found_by_class_name() -> None:
    with RingServer(port=0, host="127.0.0.1", announce=False) as server:
        ring = f"127.0.0.1:{server.port}"
        with running(*command("rings/logger", "service", ring)) as service:
            service.line("in a ring")
            find("Logger", finger=RingFinger([ring])).info("hello")
            service.line("INFO hello")
            (listed,) = example("rings/logger", "client", ring)
            assert re.fullmatch(rf"Logger is on \S+: \S+_{service.popen.pid}", listed)
            service.line("was here")


def test_ring_logger_runs_standalone() -> None:
    begun = [line.partition(" ")[0] for line in example("rings/logger", whole_lines=True)]
    assert {"INFO", "Logger"} <= set(begun)  # the logger may be stopped before it prints its registration


def share(name: str, store: str, *options: str, **environment: str) -> AbstractContextManager[Process]:
    words = ["-m", "politics", "share", EXAMPLES / f"{name}.py", "--store", store, *options]
    return running(sys.executable, *words, env=environment)


def test_shared_hello_serves_its_own_client(old_store: str) -> None:
    with share("sharing/hello", old_store) as process:
        pid = process.popen.pid
        assert process.line("Hello") == f"Hello, {pid}! Yours, {pid}"
        assert process.result()[0] == 0


def test_shared_logger_writes_in_the_serving_process(old_store: str) -> None:
    with share("sharing/logger", old_store) as process, Shared("logger", store=old_store) as logger:
        process.line(f"line 1 of process {process.popen.pid}")
        logger.warning("from elsewhere")
        process.line(f"WARNING {process.popen.pid} from elsewhere")


def test_shared_tasks_survive_the_death_of_the_server(old_store: str, tmp_path: Path) -> None:
    for number in range(15):
        (tmp_path / f"{number}.task").write_text(f"task {number}")
    with contextlib.ExitStack() as stack:
        tasks = [share("sharing/tasks", old_store, "--ttl", "1", TASKS_FOLDER=str(tmp_path)) for _ in range(2)]
        both = [stack.enter_context(entry) for entry in tasks]
        server = until(lambda: next((entry for entry in both if "tasks: served here" in "".join(entry.lines)), None))
        (other,) = {*both} - {server}
        server.line("works on")
        server.kill()
        assert other.result()[0] == 0
        done = {line.partition(": ")[2] for entry in both for line in entry.lines if "works on" in line}
        assert done == {f"task {number}" for number in range(15)}
        assert not list(tmp_path.glob("*.task"))


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> None:
    """Isolate this test's services from others on the host with a random secret."""
    monkeypatch.setenv("POLITICS_SECRET", secrets.token_hex())


@pytest.mark.usefixtures("network")
def test_class_is_called_by_name_in_its_provider() -> None:
    with running(*command("services/hello", "provider")) as provider:
        assert example("services/hello", "user") == [
            f"Hi, world! Yours, {provider.popen.pid}",
            f"Hi, Alice! Yours, {provider.popen.pid}",
            "['English']",
            "distributed://hello_app/HelloWorld: Greets.",
        ]


@pytest.mark.usefixtures("network")
@pytest.mark.parametrize("name", ["hello", "logger"])
def test_service_example_runs_standalone(name: str) -> None:
    assert example(f"services/{name}")


@pytest.mark.usefixtures("network")
def test_servers_are_found_by_url_or_in_rotation() -> None:
    *ready, alice, bob, carol, dave, one, two = example("services/user_servers")
    assert ready == ["user_server_1 is ready", "user_server_2 is ready"]
    assert alice == "Alice lives in user_server_1"
    assert bob == "Bob lives in user_server_2"
    assert {line.rpartition(" ")[2] for line in (carol, dave)} == {"user_server_1", "user_server_2"}
    assert one == "distributed://user_server_1/User: users of server 1"
    assert two == "distributed://user_server_2/User: users of server 2"


@pytest.mark.usefixtures("network")
def test_http_client_uses_both_servers_and_then_the_survivor() -> None:
    servers = [line.rpartition(" ")[2] for line in example("services/http_api")]
    before, killed, after = servers[:4], servers[4], servers[5:]
    (survivor,) = set(before) - {killed}
    assert (before.count(killed), after) == (2, [survivor] * 4)


@pytest.mark.usefixtures("network")
def test_each_new_user_server_takes_the_next_number() -> None:
    with contextlib.ExitStack() as stack:
        for number in (1, 2, 3):
            server = stack.enter_context(running(*command("services/user_servers", "server")))
            server.line(f"user_server_{number} is ready")


@pytest.mark.usefixtures("network")
def test_device_lab_runs_each_job_alone_on_a_matching_phone() -> None:
    *events, summary = example("services/device_lab")
    assert summary == "6 of 6 jobs passed"
    for phone, model in {"A1": "pixel", "A2": "galaxy", "B1": "pixel"}.items():
        steps = [event.split()[:2] for event in events if event.endswith(phone)]
        assert steps == [["start", model], ["finish", model]] * (len(steps) // 2)


@pytest.mark.usefixtures("network")
def test_borrowed_service_is_exclusive_until_returned_or_the_borrower_dies() -> None:
    assert [re.sub(r" to \S+:\d+$", " to HOLDER", line) for line in example("services/borrowing")] == [
        "before: Hi!",
        "meanwhile, by the borrower: Hi!",
        "meanwhile, looked up: distributed://hello_app/HelloWorld is on loan to HOLDER",
        "meanwhile, called: HelloWorld is on loan to HOLDER",
        "after: Hi!",
        "borrowed by a process that crashes",
        "after a borrower's death: Hi!",
    ]


@pytest.mark.usefixtures("network")
def test_class_and_instance_calls_reach_the_same_logger() -> None:
    with running(*command("services/logger", "server")) as server:
        assert example("services/logger", "client") == ["a second one is the same: True"]
        assert server.line("INFO the class was called").startswith(f"{server.popen.pid} ")
        assert server.line("DEBUG the instance was called").startswith(f"{server.popen.pid} ")


def test_clicks_are_counted_from_a_file_and_a_table() -> None:
    log, table = example("sharing/clicks")
    assert log.startswith("access.log [('/', ")
    assert table == log.replace("access.log", "clicks.db")
    assert sum(map(int, re.findall(r"(\d+)\)", log))) == 3000
