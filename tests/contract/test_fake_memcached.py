"""The imitation of memcached answers as the memcached that is installed, byte by byte.

To compare another version, put its program first in `$PATH`.
"""

import re
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.servers.memcached import Memcached
from tests.support.waiting import SOON

EXCHANGES = {
    "nothing": ["get a\ngets a b\ndelete a\n"],
    "create": ["add a 0 2592000 3\none\ngets a\nadd a 0 0 3\ntwo\ngets a\nget a b a\n"],
    "compare": [
        "set b 7 0 1\n1\ngets b\n",
        "cas b 0 0 1 {cas}\n2\ncas b 0 0 1 {cas}\n3\ngets b\ncas none 0 0 1 1\nx\n",
    ],
    "silent": [
        "set c 0 0 1 noreply\n1\nadd c 0 0 1 noreply\n2\ngets c\n",
        "cas c 0 0 1 {cas} noreply\n3\ngets c\n",
        "cas c 0 0 1 999999 noreply\n3\ndelete c noreply\ngets c\n",
    ],
    "any bytes": ["set d 0 0 10\n\n\0END\n\0\xff\ngets d\nset d 0 0 0\n\nget d\n"],
    "expiry": ["set e 0 -1 1\nx\nget e\nadd e 0 100 1\ny\nget e\nset e 0 2592001 1\nz\nget e\n"],
    "delete": ["set f 0 0 1\nx\ndelete f\ndelete f\nadd f 0 0 1\ny\ngets f\n"],
    "flush": ["set g 0 0 1\nx\nflush_all\nget g\nadd g 0 0 1\ny\ngets g\nflush_all noreply\nget g\n"],
    "unknown": ["hello\nGET a\ngetss a\nproxy\nstats x\n"],
    "wrong size": ["set h 0 0 1\nxyz\nget h\n", "set h 0 0 3\nx\n\nget h\n"],
    "long keys": [f"get {'k' * 250}\n", f"add {'k' * 250} 0 0 1\nx\ngets {'k' * 250}\n"],
    "large": [
        f"set i 0 0 1\nx\nadd i 0 0 1048700\n{'x' * 1048700}\nget i\n",
        f"cas i 0 0 1048700 1\n{'x' * 1048700}\nget i\n",
        f"set i 0 0 1048700\n{'x' * 1048700}\nget i\n",
    ],
    "limit": [f"set i 0 0 {n}\n{'x' * n}\n" for n in (1048503, 1048504, 1048505, 1048515, 1048516, 1048517)],
    "meta read": ["mg none v c\nmg none c\nset j 0 0 2\nxy\nmg j v c\nmg j c\nmn\n"],
    "meta create": ["ms k 2 ME c T2592000\nxy\n", "mg k v c\n", "ms k 2 ME c T2592000\nxz\n", "mg k v c\n"],
    "meta swap": [
        "set l 0 0 1\n1\ngets l\n",
        "ms l 1 C{cas} c T2592000\n2\n",
        "ms l 1 C{cas} c T2592000\n3\n",
        "mg l v c\n",
        "ms none 1 C1 c T100\nx\n",
    ],
    "meta keep": [
        "ms politics-identity 2 ME T0\nxy\n",
        "ms politics-identity 2 ME T0\nxy\n",
        "ms m 2 T100\nxy\nget m\nmd m\nget m\nmd m\n",
    ],
}
"""What is sent on a connection, line by line. `{cas}` stands for the last CAS id that was answered."""
LOGINS = ["get a\n", "set a 0 0 9\nuser past\n", "set a 0 0 4\nuser\n", "set a 0 0 9\nuser pass\n", "get a\n"]


def installed(*options: str) -> tuple[Memcached, Memcached]:
    """Return the memcached that is installed, and its imitation."""
    with Memcached() as server:
        version = server.ask("version").removeprefix("VERSION ")
    return Memcached(*options), Memcached(*options, version=version)


@pytest.fixture(scope="module")
def both() -> Iterator[tuple[Memcached, Memcached]]:
    """The real one and the imitation."""
    real, imitated = installed()
    with real, imitated:
        yield real, imitated


def answers(server: Memcached, texts: list[str]) -> bytes:
    """Return what the server says to all this, up to its version, for which is asked after each text."""
    said = b""
    with socket.create_connection((server.host, server.port), timeout=SOON) as connection:
        for text in texts:
            versions = re.findall(rb"^VALUE \S+ \d+ \d+ (\d+)\r$", said, re.M) or [b"0"]
            asked = text.replace("{cas}", versions[-1].decode()).replace("\n", "\r\n").encode("latin-1")
            connection.sendall(asked + b"version\r\n")
            before = len(said)
            while not re.search(rb"^VERSION .*\r\n", said[before:], re.M):
                more = connection.recv(1 << 20)
                assert more, said
                said += more
    return said


@pytest.mark.parametrize("exchange", EXCHANGES)
def test_it_answers_as_the_real_one(both: tuple[Memcached, Memcached], exchange: str) -> None:
    """Also the CAS ids are the same, since both have been told the same since they were started."""
    real, imitated = (answers(server, EXCHANGES[exchange]) for server in both)
    assert imitated == real


def test_its_counters_are_those_of_the_real_one() -> None:
    """It has those that tell of losses, and each has the same value."""
    real, imitated = installed()
    with real, imitated:
        for exchange in ("create", "large"):
            assert answers(imitated, EXCHANGES[exchange]) == answers(real, EXCHANGES[exchange])
        found, wanted = imitated.stats(), real.stats()
        same = found.keys() - {"pid", "uptime", "time"}
        assert {name: found[name] for name in same} == {name: wanted[name] for name in same}
        assert {name for name in wanted if re.search("evict|cmd_flush|store_|busy_deletes", name)} <= found.keys()
        assert [each.ask("flush_all") and each.stats()["cmd_flush"] for each in (real, imitated)] == ["1", "1"]


def test_without_cas() -> None:
    """Each version is 0. The settings say so."""
    real, imitated = installed("-C")
    with real, imitated:
        for exchange in ("create", "compare"):
            assert answers(imitated, EXCHANGES[exchange]) == answers(real, EXCHANGES[exchange])
        for server in (real, imitated):
            assert server.stats("settings")["cas_enabled"] == "no"


def test_a_login() -> None:
    """Nothing else is answered before."""
    with tempfile.TemporaryDirectory() as name:
        users = Path(name, "users")
        users.write_text("user:pass\n")
        for each in (users.parent, users):  # the server is not root any more
            each.chmod(0o755)
        said = []
        for server in installed("-Y", str(users)):
            with server, socket.create_connection((server.host, server.port), timeout=SOON) as connection:
                lines = connection.makefile("rb")
                for text in LOGINS:
                    connection.sendall(text.replace("\n", "\r\n").encode())
                    said.append(lines.readline())
    assert said[: len(LOGINS)] == said[len(LOGINS) :]


def test_an_idle_connection_is_closed() -> None:
    """Without a word."""
    for server in installed("-o", "idle_timeout=1"):
        with server, socket.create_connection((server.host, server.port), timeout=SOON) as connection:
            assert connection.recv(1) == b""
