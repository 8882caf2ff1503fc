"""The fake memcached must respond byte for byte like the installed one.

To compare with another version, put its binary first in `$PATH`.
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
"""The requests to send on one connection. `{cas}` is replaced by the last CAS ID received."""
LOGINS = ["get a\n", "set a 0 0 9\nuser past\n", "set a 0 0 4\nuser\n", "set a 0 0 9\nuser pass\n", "get a\n"]


def installed(*options: str) -> tuple[Memcached, Memcached]:
    """Return the installed memcached and a fake of the same version."""
    with Memcached() as server:
        version = server.ask("version").removeprefix("VERSION ")
    return Memcached(*options), Memcached(*options, version=version)


@pytest.fixture(scope="module")
def both() -> Iterator[tuple[Memcached, Memcached]]:
    real, fake = installed()
    with real, fake:
        yield real, fake


def responses(server: Memcached, requests: list[str]) -> bytes:
    """Send each request followed by `version` as a delimiter, and return all responses."""
    received = b""
    with socket.create_connection((server.host, server.port), timeout=SOON) as connection:
        for text in requests:
            versions = re.findall(rb"^VALUE \S+ \d+ \d+ (\d+)\r$", received, re.M) or [b"0"]
            asked = text.replace("{cas}", versions[-1].decode()).replace("\n", "\r\n").encode("latin-1")
            connection.sendall(asked + b"version\r\n")
            before = len(received)
            while not re.search(rb"^VERSION .*\r\n", received[before:], re.M):
                more = connection.recv(1 << 20)
                assert more, received
                received += more
    return received


@pytest.mark.parametrize("exchange", EXCHANGES)
def test_responses_match_the_real_server(both: tuple[Memcached, Memcached], exchange: str) -> None:
    """CAS IDs match too, because both servers have received the same requests."""
    real, fake = (responses(server, EXCHANGES[exchange]) for server in both)
    assert fake == real


def test_data_loss_counters_match_the_real_server() -> None:
    real, fake = installed()
    with real, fake:
        for exchange in ("create", "large"):
            assert responses(fake, EXCHANGES[exchange]) == responses(real, EXCHANGES[exchange])
        found, wanted = fake.stats(), real.stats()
        same = found.keys() - {"pid", "uptime", "time"}
        assert {name: found[name] for name in same} == {name: wanted[name] for name in same}
        assert {name for name in wanted if re.search("evict|cmd_flush|store_|busy_deletes", name)} <= found.keys()
        assert [each.ask("flush_all") and each.stats()["cmd_flush"] for each in (real, fake)] == ["1", "1"]


def test_disabled_cas_matches_the_real_server() -> None:
    real, fake = installed("-C")
    with real, fake:
        for exchange in ("create", "compare"):
            assert responses(fake, EXCHANGES[exchange]) == responses(real, EXCHANGES[exchange])
        for server in (real, fake):
            assert server.stats("settings")["cas_enabled"] == "no"


def test_authentication_matches_the_real_server() -> None:
    with tempfile.TemporaryDirectory() as name:
        users = Path(name, "users")
        users.write_text("user:pass\n")
        for each in (users.parent, users):  # the server drops root privileges
            each.chmod(0o755)
        received = []
        for server in installed("-Y", str(users)):
            with server, socket.create_connection((server.host, server.port), timeout=SOON) as connection:
                lines = connection.makefile("rb")
                for text in LOGINS:
                    connection.sendall(text.replace("\n", "\r\n").encode())
                    received.append(lines.readline())
    assert received[: len(LOGINS)] == received[len(LOGINS) :]


def test_idle_connection_is_closed_silently() -> None:
    for server in installed("-o", "idle_timeout=1"):
        with server, socket.create_connection((server.host, server.port), timeout=SOON) as connection:
            assert connection.recv(1) == b""
