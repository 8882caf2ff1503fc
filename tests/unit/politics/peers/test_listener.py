"""`politics status` starts to listen before its imports, and nothing else notices. A check listens for longer."""

import contextlib
import logging
import uuid

import pytest

from discovery.beacon import Beacon, Sighting
from discovery.errors import MulticastUnavailable
from politics.__main__ import STATUS_OPTIONS, _runs_status
from politics.cli import load
from politics.peers import listener
from politics.peers.directory import listening
from politics.peers.listener import listening_early
from politics.peers.peer import ANNOUNCEMENT_KIND, Peer
from tests.support.commands import politics
from tests.support.waiting import until


@pytest.fixture
def beacons(monkeypatch: pytest.MonkeyPatch) -> list[Beacon]:
    """The beacons that listeners have created."""
    created = []

    class Recorded(Beacon):
        def start(self) -> Beacon:
            created.append(self)
            return super().start()

    monkeypatch.setattr(listener, "Beacon", Recorded)
    return created


@pytest.mark.parametrize("line", ["status", "status mailer --check --store=memory://", "status --watch --wide"])
def test_status_listens_early(line: str) -> None:
    assert _runs_status(line.split())


@pytest.mark.parametrize("line", ["", "--help", "history status", "status --help", "status x --bogus", "status -h"])
def test_other_command_lines_do_not(line: str) -> None:
    assert not _runs_status(line.split())


def test_every_option_of_status_is_known_not_to_affect_mdns() -> None:
    options = {name for parameter in load("status").params for name in parameter.opts if name.startswith("-")}
    assert options == set(STATUS_OPTIONS)


@pytest.mark.multicast
def test_the_early_listener_is_the_one_that_is_used(beacons: list[Beacon]) -> None:
    member = Peer(uuid.uuid4().hex, uuid.uuid4().hex, "web1", 1)
    with Beacon() as worker, listening_early(), listening() as peers:
        worker.announce(ANNOUNCEMENT_KIND, member.properties())
        until(lambda: member in peers())
    assert len(beacons) == 1


def test_an_unused_listener_is_closed_and_logs_nothing(beacons: list[Beacon], caplog: pytest.LogCaptureFixture) -> None:
    with listening_early():
        logging.getLogger("discovery").warning("about an interface")
    with pytest.raises(MulticastUnavailable):
        beacons[0].browse(ANNOUNCEMENT_KIND, print)
    assert "about an interface" not in caplog.messages


def test_a_used_listener_logs_what_it_held_back(caplog: pytest.LogCaptureFixture) -> None:
    with listening_early():
        logging.getLogger("discovery").warning("held back")
        assert "held back" not in caplog.messages
        with listening():
            assert "held back" in caplog.messages


def test_an_early_failure_is_reported_on_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POLITICS_INTERFACES", "203.0.113.1")
    with listening_early(), pytest.raises(MulticastUnavailable), listening():
        pass


@pytest.mark.multicast
@pytest.mark.parametrize(("words", "stops_early"), [([], True), (["--check"], False)])
def test_only_a_check_keeps_listening_after_a_reply(
    words: list[str], stops_early: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    replies = []

    def deadline_after_first_reply(started: float, last: float | None, heartbeat: float) -> float:
        replies.append(last)
        has_reply = last is not None or len(replies) > 1  # a reply ends the first wait
        return started if has_reply else started + 5

    monkeypatch.setattr(listener, "listen_deadline", deadline_after_first_reply)
    with Beacon() as worker:
        worker.announce(ANNOUNCEMENT_KIND, Peer(uuid.uuid4().hex, "a", "web1", 1).properties())
        politics("status", *words, "--store", f"memory://{uuid.uuid4().hex}")
    assert (replies[-1] is not None) is stops_early


@pytest.mark.parametrize(
    ("source", "is_only_source", "stops_early"),
    [("192.0.2.9", True, False), ("192.0.2.9", False, True), ("127.0.0.1", True, True)],
)
def test_listener_waits_for_lost_replies_if_only_mdns_lists_other_hosts(
    source: str, is_only_source: bool, stops_early: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    replies = []

    def deadline_now(started: float, last: float | None, heartbeat: float) -> float:
        replies.append(last)
        return started

    monkeypatch.setattr(listener, "listen_deadline", deadline_now)
    member = Peer(uuid.uuid4().hex, "a", "web1", 1)
    reply = Sighting(ANNOUNCEMENT_KIND, "peer-0123456789abcdef", member.properties(), (source,), 3.0, source)
    with contextlib.closing(listener.MdnsListener()) as mdns:
        mdns._on_sighting("added", reply)
        assert member.id in [peer.id for peer in mdns.peers(thorough=False, is_only_source=is_only_source)]
    assert (replies[-1] is not None) is stops_early
