"""The examples with remote objects, services and `politics share` run, and print what they are about."""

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
    """Run a program and return its lines; whole ones where its children print too, which may change their order."""
    run = command(name, *arguments)
    if not arguments:  # it starts the others by itself
        run[2:2] = ["-m", "tests.support.programs.warm_parent"]
    if whole_lines:
        run.remove("-u")  # with which a line and its end are two writes
    return warm.run(run, stdout=subprocess.PIPE, text=True, timeout=DEADLINE, check=True).stdout.splitlines()


def test_hello_from_another_process() -> None:
    """The proxy says where its object is, and the greeting comes from there."""
    proxy, greeting = example("remote/hello")
    assert re.fullmatch(r"<Proxy remote://127\.0\.0\.1:\d+/[\w-]{20,}>", proxy)
    assert re.fullmatch(r"Hello, world! Yours, \d+", greeting)


def test_hello_in_two_terminals() -> None:
    """The server prints its address, with which a client finds it."""
    with running(*command("remote/hello", "server")) as server:
        _, greeting = example("remote/hello", "client", server.line("remote://"))
        assert greeting == f"Hello, world! Yours, {server.popen.pid}"


def test_a_program_in_halves_says_how_it_is_called() -> None:
    """Anything else on the command line is answered with the usage."""
    run = warm.run(command("remote/hello", "clinet"), capture_output=True, text=True, timeout=DEADLINE)
    assert run.returncode == 1
    assert "[server | client ADDRESS]" in run.stderr


def test_a_standard_logger_is_served() -> None:
    """What the client logs appears at the server, and only there."""
    with running(*command("remote/logger", "server")) as server:
        (said,) = example("remote/logger", "client", server.line("remote://"))
        pid = re.findall(r"\d+", said)[0]
        server.line(f"{server.popen.pid} INFO process {pid} has begun")
        server.line(f"{server.popen.pid} WARNING process {pid} has nothing to do")


def test_users_by_value() -> None:
    """Without the class the client gets something unknown and no methods; with it a copy, which changes nothing."""
    unknown, fails, *copy = example("remote/users_by_value")
    assert unknown == "<Unknown __main__.User id=1, username='user 1'>"
    assert all(text in fails for text in ("the call fails", "__main__.User", "'greeting'", "by_value"))
    assert copy == [
        "the copy says: I am somebody else",
        "the server still says: I am user 1",
    ]


def test_users_by_reference() -> None:
    """The change happens at the server, and the second look shows it."""
    found, unset, again, same = example("remote/users_by_reference")
    assert found == "found user 1"
    assert unset.startswith("cannot be set: ")
    assert again == "found again: somebody else"
    assert same == "the same object: True"


def test_nothing_can_be_evaluated() -> None:
    """The one public method answers, and a text stays a text; everything else does not exist."""
    knocked, *refused, guess = example("remote/unsafe_evaluation")
    assert knocked == "knock: who is there? __import__('os').getpid()"
    assert len(refused) == 8
    for line in refused:
        assert re.match(r"(\S+): NoSuchMethod: Vault has no public method '\1', ", line)
    assert guess.startswith("a guess: NoSuchObject")


def test_access_lists() -> None:
    """Who is allowed is greeted; who is denied is not, also where everybody else is allowed, in either order."""
    assert example("remote/access_list") == [
        "deny all allow 127.0.0.1: Hello, world!",
        "deny all allow 10.0.0.0/8: refused",
        "deny 127.0.0.1: refused",
        "allow all deny 127.0.0.1: refused",
        "deny 127.0.0.1 allow all: refused",
        "deny 127.0.0.0/8 allow 127.0.0.1: Hello, world!",
    ]


def test_tls_in_both_strengths() -> None:
    """The server is believed for its certificate, and then the client, too; nobody else gets in."""
    first, trusting, doubting, plain, second, known, unknown, stranger = example("remote/tls")
    assert first == "The server proves itself:"
    assert trusting.endswith(": Hello, world!")
    assert "certificate verify failed" in doubting
    assert "only one side speaks TLS" in plain
    assert second == "And so does the client:"
    assert known.endswith(": Hello, world!")
    assert "certificate required" in unknown
    assert "unknown ca" in stranger


def test_certificates_for_an_address_and_for_a_name(tmp_path: Path) -> None:
    """The authority has signed them, and each says for which host it is."""
    example("remote/certificates", str(tmp_path), "server=10.0.0.5", "client=worker.example.org")
    for name, host in (("server", "10.0.0.5"), ("client", "worker.example.org")):
        check = ["openssl", "verify", "-CAfile", "ca.pem", f"{name}.pem"]
        warm.run(check, cwd=tmp_path, check=True, capture_output=True, timeout=DEADLINE)
        show = ["openssl", "x509", "-in", f"{name}.pem", "-noout", "-ext", "subjectAltName"]
        assert host in warm.run(show, cwd=tmp_path, check=True, capture_output=True, text=True).stdout


def test_references_are_kept_while_they_are_used() -> None:
    """Ten minutes after its last use what was lent is let go; what is served stays, under its name."""
    with running(*command("remote/keeping", "server")) as server:
        address = server.line("/HW:notes")
        assert example("remote/keeping", "client", address) == [
            *["after 599 s more: buy milk"] * 3,
            "after 601 s more: let go",
            "still served: buy bread",
        ]


def test_a_registered_logger() -> None:
    """One line registers it; it is found by its class's name, and listed under its host."""
    with RingServer(port=0, host="127.0.0.1", announce=False) as server:
        ring = f"127.0.0.1:{server.port}"
        with running(*command("rings/logger", "service", ring)) as service:
            service.line("in a ring")
            find("Logger", finger=RingFinger([ring])).info("hello")
            service.line("INFO hello")
            (listed,) = example("rings/logger", "client", ring)
            assert re.fullmatch(rf"Logger is on \S+: \S+_{service.popen.pid}", listed)
            service.line("was here")


def test_a_registered_logger_by_itself() -> None:
    """Without arguments the ring, the logger and its user are all there."""
    begun = [line.partition(" ")[0] for line in example("rings/logger", whole_lines=True)]
    assert {"INFO", "Logger"} <= set(begun)  # the logger may be ended before it has said that it is registered


def share(name: str, store: str, *options: str, **environment: str) -> AbstractContextManager[Process]:
    """Run a program with `politics share`; it is killed at the end."""
    words = ["-m", "politics", "share", EXAMPLES / f"{name}.py", "--store", store, *options]
    return running(sys.executable, *words, env=environment)


def test_a_server_and_its_client_in_one_file(old_store: str) -> None:
    """The only process greets itself, and ends."""
    with share("sharing/hello", old_store) as process:
        pid = process.popen.pid
        assert process.line("Hello") == f"Hello, {pid}! Yours, {pid}"
        assert process.result()[0] == 0


def test_a_logger_for_all_processes(old_store: str) -> None:
    """What any process logs appears where the logger is served."""
    with share("sharing/logger", old_store) as process, Shared("logger", store=old_store) as logger:
        process.line(f"line 1 of process {process.popen.pid}")
        logger.warning("from elsewhere")
        process.line(f"WARNING {process.popen.pid} from elsewhere")


def test_a_folder_of_tasks_is_worked_on_by_all(old_store: str, tmp_path: Path) -> None:
    """The process that hands them out is killed; the other one goes on with the files that are left."""
    for number in range(15):
        (tmp_path / f"{number}.task").write_text(f"task {number}")
    with contextlib.ExitStack() as stack:
        tasks = [share("sharing/tasks", old_store, "--ttl", "1", TASKS_FOLDER=str(tmp_path)) for _ in range(2)]
        both = [stack.enter_context(each) for each in tasks]
        server = until(lambda: next((each for each in both if "tasks: served here" in "".join(each.lines)), None))
        (other,) = {*both} - {server}
        server.line("works on")
        server.kill()
        assert other.result()[0] == 0
        done = {line.partition(": ")[2] for each in both for line in each.lines if "works on" in line}
        assert done == {f"task {number}" for number in range(15)}
        assert not list(tmp_path.glob("*.task"))


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> None:
    """Programs of this test hear each other, and nobody else who may be on this machine."""
    monkeypatch.setenv("POLITICS_SECRET", secrets.token_hex())


@pytest.mark.usefixtures("network")
def test_hello_by_name() -> None:
    """A class that only the provider has is called, and makes an instance there."""
    with running(*command("services/hello", "provider")) as provider:
        assert example("services/hello", "user") == [
            f"Hi, world! Yours, {provider.popen.pid}",
            f"Hi, Alice! Yours, {provider.popen.pid}",
            "['English']",
            "distributed://hello_app/HelloWorld: Greets.",
        ]


@pytest.mark.usefixtures("network")
@pytest.mark.parametrize("name", ["hello", "logger"])
def test_both_halves_run_together(name: str) -> None:
    """Without arguments the provider is a child, which is ended."""
    assert example(f"services/{name}")


@pytest.mark.usefixtures("network")
def test_user_servers() -> None:
    """Each has found a name of its own, under which exactly that one is found; a plain name finds each in turn."""
    *ready, alice, bob, carol, dave, one, two = example("services/user_servers")
    assert ready == ["user_server_1 is ready", "user_server_2 is ready"]
    assert alice == "Alice lives in user_server_1"
    assert bob == "Bob lives in user_server_2"
    assert {line.rpartition(" ")[2] for line in (carol, dave)} == {"user_server_1", "user_server_2"}
    assert one == "distributed://user_server_1/User: users of server 1"
    assert two == "distributed://user_server_2/User: users of server 2"


@pytest.mark.usefixtures("network")
def test_a_user_server_counts_those_that_run() -> None:
    """Each that comes later takes the next number."""
    with contextlib.ExitStack() as stack:
        for number in (1, 2, 3):
            server = stack.enter_context(running(*command("services/user_servers", "server")))
            server.line(f"user_server_{number} is ready")


@pytest.mark.usefixtures("network")
def test_borrowing() -> None:
    """While it is borrowed, others are refused; it is back afterwards, and after a borrower's death."""
    assert example("services/borrowing") == [
        "before: Hi!",
        "meanwhile, by the borrower: Hi!",
        "meanwhile, looked up: distributed://hello_app/HelloWorld is on loan",
        "meanwhile, called: HelloWorld is on loan",
        "after: Hi!",
        "borrowed by somebody who dies",
        "after a borrower's death: Hi!",
    ]


@pytest.mark.usefixtures("network")
def test_a_distributed_logger() -> None:
    """Class-level calls and those of the one instance end in the same log, in the server's process."""
    with running(*command("services/logger", "server")) as server:
        assert example("services/logger", "client") == ["a second one is the same: True"]
        assert server.line("INFO the class was called").startswith(f"{server.popen.pid} ")
        assert server.line("DEBUG the instance was called").startswith(f"{server.popen.pid} ")


def test_clicks_are_counted_by_several_processes() -> None:
    """The same in a file and in a table; whoever has fed says what was counted."""
    log, table = example("sharing/clicks")
    assert log.startswith("access.log [('/', ")
    assert table == log.replace("access.log", "clicks.db")
    assert sum(map(int, re.findall(r"(\d+)\)", log))) == 3000
