"""ZooKeeper-specific behaviour: recreated nodes, restores, ACLs and watches. See also `test_ensembles.py`."""

import contextlib
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from kazoo.security import make_digest_acl

from election import StoreUnavailable, open_register
from election.register import Swap
from tests.support.processes import ROOT, free_port, run
from tests.support.registers import client, read_error, try_read
from tests.support.servers.zookeeper import ZooKeeper, raw_client
from tests.support.waiting import SOON, until

pytestmark = pytest.mark.xdist_group("zookeeper")


@pytest.fixture
def zookeeper(server_of: Callable[[str], ZooKeeper]) -> ZooKeeper:
    """The ZooKeeper shared with the other contract tests."""
    return server_of("zookeeper")


@pytest.mark.timeout(50)
def test_refused_connection_fails_over_without_waiting_for_the_timeout(zookeeper: ZooKeeper) -> None:
    with client(f"zookeeper://127.0.0.1:{free_port()},{zookeeper.address}/refuses?timeout=60") as register:
        assert register.swap("a", b"1", None) is not None


def test_recreated_node_invalidates_old_versions(zookeeper: ZooKeeper) -> None:
    with client(f"{zookeeper.url}/again") as register, raw_client(zookeeper) as kazoo:
        old = [register.swap("a", b"1", None)]
        old.append(register.swap("a", b"2", old[0]))
        kazoo.delete("/again/cells/a", recursive=True)
        assert register.read("a") is None
        new = register.swap("a", b"1", None)
        new = register.swap("a", b"2", new)
        assert [register.swap("a", b"late", version) for version in old] == [None, None]
        assert register.swap("a", b"3", new) is not None


def test_foreign_node_can_be_read_and_replaced_once(zookeeper: ZooKeeper) -> None:
    with client(f"{zookeeper.url}/strange") as register, raw_client(zookeeper) as kazoo:
        register.swap("a", b"1", None)
        kazoo.set("/strange/cells/a", b"\xff/../x")
        kazoo.create("/strange/cells/%07", b"")
        cell = register.read("a")
        assert cell is not None
        assert cell.data == b"\xff/../x"
        version = register.swap("a", b"2", cell.version)
        assert version is not None
        assert register.swap("a", b"late", cell.version) is None
        assert register.swap("a", b"3", version) is not None
        assert list(register.names() or ()) == ["a"]


@pytest.mark.parametrize("name", [".", "..", "a/b", "%2F", "zookeeper"])
def test_path_syntax_in_names_is_escaped(zookeeper: ZooKeeper, name: str) -> None:
    with client(f"{zookeeper.url}/names") as register:
        assert register.swap(name, b"", None) is not None
        assert name in list(register.names() or ())


def test_restore_starts_a_new_generation_for_all_clients(zookeeper: ZooKeeper, tmp_path: Path) -> None:
    url = f"{zookeeper.url}/old?timeout=2"
    with client(url) as register:
        version = register.swap("a", b"saved", None)
        version = register.swap("a", b"saved", version)
        zookeeper.save(tmp_path / "saved")
        later = register.swap("a", b"lost", version)
        zookeeper.restore(tmp_path / "saved")
        until(lambda: try_read(register))
        cell = register.read("a")
        assert cell is not None
        assert cell.data == b"saved"
        assert register.generation(cell.version) != register.generation(version)
        swaps = [Swap("a", b"late", version), Swap("a", b"late", later), Swap("b", b"new", None)]
        assert [answer is None for answer in register.swap_many(swaps)] == [True, True, False]
        assert not register.remembers(100)
        with client(url) as another:
            assert another.version("a") == cell.version


def test_deleted_generation_node_applies_to_connected_clients(zookeeper: ZooKeeper) -> None:
    with client(f"{zookeeper.url}/begin") as register, raw_client(zookeeper) as kazoo:
        version = register.swap("a", b"", None)
        kazoo.delete("/begin/generation", recursive=True)
        assert register.swap("a", b"late", version) is None
        assert register.generation(register.version("a")) != register.generation(version)


@pytest.mark.parametrize("nodes", [["cells"], ["generation"], ["generation", f"generation/{'a' * 32}"]])
def test_interrupted_first_use_is_completed(zookeeper: ZooKeeper, name: str, nodes: list[str]) -> None:
    with raw_client(zookeeper) as kazoo, client(f"{zookeeper.url}/{name}") as register:
        for node in nodes:
            kazoo.create(f"/{name}/{node}", makepath=True)
        assert register.swap("a", b"1", None) is not None
        assert list(register.names()) == ["a"]


OUT_OF_DESCRIPTORS = """
import contextlib, os, resource, sys
from election import StoreUnavailable, open_register

register = open_register(sys.argv[1])
register.read("a")
register.close()
resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
taken = []
with contextlib.suppress(OSError):
    while True:
        taken.append(os.dup(2))
outages = 0
while True:  # each step of connecting fails in turn
    try:
        register.read("a")
        break
    except StoreUnavailable as error:
        assert not error.permanent, error
        outages += 1
    os.close(taken.pop())
for descriptor in taken:  # glibc needs one to end a daemon thread at exit
    os.close(descriptor)
assert outages
"""


def test_running_out_of_descriptors_is_an_outage(zookeeper: ZooKeeper) -> None:
    run(sys.executable, "-c", OUT_OF_DESCRIPTORS, f"{zookeeper.url}/descriptors?timeout={SOON:g}", cwd=ROOT)


def test_other_users_are_rejected_permanently(zookeeper: ZooKeeper) -> None:
    with client(f"zookeeper://app:hidden@{zookeeper.address}/users") as register:
        assert register.swap("a", b"1", None) is not None
        assert register.version("a") is not None
    for url in (f"zookeeper://app:secret@{zookeeper.address}/users", f"{zookeeper.url}/users"):
        with client(url) as register, pytest.raises(StoreUnavailable) as caught:
            register.read("a")
        assert caught.value.permanent
        assert "another user" in str(caught.value)
        assert "secret" not in str(caught.value) + repr(register.__dict__)


def test_path_under_an_unreadable_parent_works_once_it_exists(zookeeper: ZooKeeper, name: str) -> None:
    """Only ZooKeeper 3.8.4, 3.9.2 and later deny `exists` on the parent."""
    with raw_client(zookeeper) as admin, client(f"zookeeper://app:pw@{zookeeper.address}/{name}/app") as register:
        admin.add_auth("digest", "admin:secret")
        admin.create(f"/{name}", acl=[make_digest_acl("admin", "secret", all=True)])
        error = read_error(register)
        assert error.permanent
        assert f"create /{name}/app" in str(error)

        admin.create(f"/{name}/app", acl=[make_digest_acl("app", "pw", all=True)])
        assert register.swap("a", b"1", None) is not None
        assert list(register.names()) == ["a"]
        assert register.identity()


def test_watch_and_versions_survive_a_restart(zookeeper: ZooKeeper) -> None:
    url = f"{zookeeper.url}/watch?timeout=2"  # a starting server leaves some connections unanswered
    with client(url) as one, client(url) as two:
        notified: dict[str, threading.Event] = {name: threading.Event() for name in "abc"}
        hints: dict[str, Any] = {name: one.watch(name, event.set) for name, event in notified.items()}
        until(lambda: all(each.live for each in hints.values()))
        assert notified["a"].wait(10)  # existing watches are notified when the session comes up
        version = None
        for data in (b"1", b"2", b"3"):
            until(lambda: quiet(notified["a"]), "the last notification")
            version = two.swap("a", data, version)
            assert notified["a"].wait(10)
        hints["c"].close()
        zookeeper.stop()
        until(lambda: not hints["a"].live)
        notified["c"].clear()
        zookeeper.start()
        until(lambda: hints["a"].live)
        until(lambda: try_read(two))
        until(lambda: quiet(notified["a"]), "the last notification")
        new = two.swap("a", b"4", version)
        assert new is not None
        assert two.generation(new) == two.generation(version)
        assert notified["a"].wait(10)
        assert not notified["c"].is_set()
        for each in hints.values():
            each.close()
            each.close()
        until(lambda: not any(thread.name == "store hints" for thread in threading.enumerate()))


def quiet(event: threading.Event) -> bool:
    """Clear the event, and return whether it stays clear for a moment."""
    event.clear()
    return not event.wait(0.2)


def test_repeated_watches_of_a_cell_share_one_server_watch(zookeeper: ZooKeeper) -> None:
    with client(f"{zookeeper.url}/often") as register:
        first, last = threading.Event(), threading.Event()
        kept = register.watch("a", first.set)
        until(lambda: kept is not None and kept.live)
        for _ in range(50):
            hints = register.watch("a", lambda: None)
            assert hints is not None
            hints.close()
        register.watch("b", last.set)  # processed in order, so this marks the end
        until(lambda: watched(register).keys() >= {"/often/cells/a", "/often/cells/b"})
        assert {path: len(watches) for path, watches in watched(register).items() if watches} == {
            "/often/cells/a": 1,
            "/often/cells/b": 1,
        }


def watched(register: Any) -> Any:
    """Return kazoo's watches for the register's stream."""
    return register._listener._state.get().listener._stream._connection.client._data_watchers


WAITING_PROGRAM = """
{setup}
import sys, threading
from election import open_register

register = open_register(sys.argv[1])
notified = threading.Event()
version = register.swap(sys.argv[2], b"1", None)
hints = register.watch(sys.argv[2], notified.set)
notified.wait()  # the watch is live. Under gevent, kazoo's wait must let this greenlet run
version = register.swap(sys.argv[2], b"2", version)
assert register.versions([sys.argv[2], "missing"]) == [version, None]
register.close()
"""
SETUPS = {
    "high descriptors": (
        "import os, resource; resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))\nfor _ in range(1100): os.dup(2)"
    ),
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "gevent after import": "import election.stores.zookeeper; from gevent import monkey; monkey.patch_all()",
    "no poll": "import select; del select.poll",
    "no epoll per request": "import selectors; selectors.DefaultSelector = None",
}


@pytest.mark.parametrize("setup", SETUPS.values(), ids=SETUPS)
def test_waiting_for_responses_works(zookeeper: ZooKeeper, setup: str, name: str) -> None:
    url = f"{zookeeper.url}/waiting?timeout={SOON:g}"
    run(sys.executable, "-c", WAITING_PROGRAM.format(setup=setup), url, name, cwd=ROOT)


def test_each_client_uses_one_connection_and_the_limit_is_a_transient_error() -> None:
    with ZooKeeper(max_connections=2) as server, contextlib.ExitStack() as opened:
        first, second, third = (opened.enter_context(contextlib.closing(open_register(server.url))) for _ in range(3))
        for register in (first, second):
            watching = register.watch("a", lambda: None)
            assert watching is not None
            until(lambda watching=watching: watching.live)
            assert register.read("a") is None
        with pytest.raises(StoreUnavailable, match="maxClientCnxns") as caught:
            third.read("a")
        assert not caught.value.permanent
        first.close()

        def answers() -> bool:
            with contextlib.suppress(StoreUnavailable):
                return third.read("a") is None
            return False

        until(answers)
        assert second.read("a") is None
