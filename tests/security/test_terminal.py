"""Untrusted names are displayed literally, never as markup, links, emoji or escape sequences."""

import contextlib
import json
import re
import secrets
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from discovery.beacon import Beacon
from election import open_register
from election.clock import wall_ms
from election.record import Record, State
from politics.cli.output.terminal import err, out, styled
from politics.peers.peer import ANNOUNCEMENT_KIND, Peer, parse
from tests.support.commands import politics
from tests.support.terminal import terminal
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.xdist_group("network")  # these tests use mDNS, where others would interfere

POLITICS = Path(sys.executable).with_name("politics")
HOSTS = ["[/x]", "[link=https://example.com]here[/link]", "\\[/x]", ":skull:", "[bold", "a[red]b"]
"""Names that rich would interpret as markup, links or emoji."""

every_host = pytest.mark.parametrize("host", HOSTS)


@pytest.fixture
def store(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/store.db"


def led_by(host: str, store: str, group: str) -> None:
    """Write a long-lived lease that is held by `host`."""
    with contextlib.closing(open_register(store)) as register:
        attacker = Record(7, "f" * 32, 1, 60_000, State.HELD, host=host, pid=4711, at_ms=wall_ms())
        assert register.swap(group, attacker.encode(), None)


@contextlib.contextmanager
def announced(name: str, group: str) -> Iterator[None]:
    """Announce two peers on two stores named after `name`. Their host must be valid, or they would be ignored."""
    with Beacon(["127.0.0.1"]) as beacon:
        for number in (1, 2):
            peer = Peer(group, secrets.token_hex(8), "web", 4711 + number, f"memcached:{name[:40]}{number}", number)
            beacon.announce(ANNOUNCEMENT_KIND, peer.properties())
        yield


def test_status_doctor_and_resign_show_hosts_literally(store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("politics.peers.peer.DISCOVERY_SECONDS", DEADLINE)  # responses can be slow under load
    monkeypatch.setattr("politics.peers.peer.QUIET_SECONDS", 1.0)
    groups = {f"group {secrets.token_hex(4)} {host[:8]}": host for host in HOSTS}
    with contextlib.ExitStack() as stack:
        for group, host in groups.items():
            led_by(host, store, group)
            stack.enter_context(announced(host, group))
        shown = politics("status", *groups, "--store", store)
        assert shown.status == 0
        rows = json.loads(politics("status", *groups, "--store", store, "--json").out)
        checked = politics("doctor", "--store", store)
    assert [row["leader"]["host"] for row in rows] == HOSTS
    for group, host in groups.items():
        for text in (group, f" {host}:4711\n", "web:4712 leader", f"memcached:{host}1"):
            assert text in shown.out
        assert f"danger  peers of {group}: use 2 stores" in checked.out
        assert f"memcached:{host}1 (web:4712)" in checked.out
        asked = politics("resign", group, "--store", store, "--timeout", "0")
        assert (asked.status, asked.out) == (1, f"asked {host}:4711 (fence 7) to hand over {group} …\n")
        assert f"{host}:4711 (fence 7) has not handed over" in asked.err


@every_host
def test_lock_shows_the_holder_literally(host: str, store: str) -> None:
    led_by(host, store, "x")
    ended = politics("lock", "x", "--wait", "0", "--store", store, "--", "true")
    assert (ended.status, ended.err) == (75, f"politics: x is held by {host}:4711 (fence 7)\n")


def test_status_watch_shows_hosts_literally(store: str) -> None:
    groups = [f"x{number}" for number in range(len(HOSTS))]
    for group, host in zip(groups, HOSTS, strict=True):
        led_by(host, store, group)
    with terminal(POLITICS, "status", *groups, "--watch", "--store", store) as watch:
        until(lambda: watch.text.count("leader") > 1, "two refreshes")
        for host in HOSTS:
            assert f"{host}:4711" in "\n".join(watch.lines)
        assert "\x1b]8" not in watch.text
        watch.type("\x03")
        assert watch.wait() == 130
        assert "Traceback" not in watch.text


def test_control_characters_are_replaced(store: str) -> None:
    led_by("a\x1b]0;owned\x07\n\u202eb", store, "x")
    for output in (
        politics("status", "x", "--store", store).out.splitlines()[1],
        politics("lock", "x", "--wait", "0", "--store", store, "--", "true").err.removesuffix("\n"),
        politics("resign", "x", "--store", store, "--timeout", "0").out.removesuffix("\n"),
    ):
        assert "owned" in output
        assert output.isprintable()


def test_only_the_shared_consoles_produce_styled_text() -> None:
    for console in (out, err):
        with console.capture() as captured:
            console.print("[/x] [red]a[/red] :skull:\x1b\n")
        assert captured.get() == "[/x] [red]a[/red] :skull:\N{REPLACEMENT CHARACTER} \n"
    assert styled(("[/x]\x1b", "red"), " b").plain == "[/x]\N{REPLACEMENT CHARACTER} b"
    modules = Path(politics.__code__.co_filename).parents[1] / "politics" / "cli"
    made = re.compile(r"markup=|Console\(|Text\.|\bescape\(")
    makers = [path.name for path in modules.glob("*.py") if made.search(path.read_text())]
    assert set(makers) <= {"terminal.py"}


def test_peer_with_an_invalid_group_is_ignored(store: str) -> None:
    attackers = [Peer(group, secrets.token_hex(8), "web", 1) for group in (" ", "x" * 81, "ü" * 41, "\u202ea", "")]
    assert [parse(attacker.properties()) for attacker in attackers] == [None] * 5
    with Beacon(["127.0.0.1"]) as beacon:
        for attacker in attackers:
            beacon.announce(ANNOUNCEMENT_KIND, attacker.properties())
        assert politics("status", "--store", store).status == 0


def test_peer_with_an_overlong_host_is_ignored() -> None:
    assert parse(Peer("pork", "a", "h" * 64, 1).properties())
    assert parse(Peer("pork", "a", "h" * 65, 1).properties()) is None


def test_status_skips_invalid_group_names_in_the_store(store: str) -> None:
    led_by("web", store, "pork")
    with contextlib.closing(open_register(store)) as register:
        register.swap(" ", b"{}", None)
    shown = politics("status", "--store", store, "--json")
    assert shown.status == 0
    groups = {row["group"]: row for row in json.loads(shown.out)}
    assert " " not in groups
    assert groups["pork"]["leader"]["host"] == "web"
