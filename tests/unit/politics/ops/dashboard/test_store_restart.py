"""A restart of the store neither hides nor doubles a problem. The rows pass through the poller's memory too."""

from typing import Any

import pytest

from election.locks.rules import ALWAYS, CONTINUOUS_KEY
from election.record import State
from election.stores.memory import MemoryRegister
from politics.ops.dashboard.timeline import History
from politics.ops.status.incidents import MAX_LISTED_OUTAGES
from politics.ops.status.polling.all_groups import SHOW_ALL_LIMIT, AllGroups
from politics.ops.status.polling.snapshot import PollCache
from politics.peers.obstacles import Obstacles
from politics.peers.peer import Peer
from tests.support.overview import HANDED_OVER, LOCK, NOON, Sample, idle_job, row, shards, silent

LOST = row(pid=None, members=())
SERVICE = row(**HANDED_OVER, note={CONTINUOUS_KEY: ALWAYS})
"""A `run_while_leading` whose processes have all stopped."""
CUT_OFF = Peer("mailer", "b", "db", 2, _obstacles=Obstacles(store_down=True))
STOPPED = {
    "service": SERVICE,
    "interval": row(**HANDED_OVER),
    "crashed": row(members=()),
    "scheduler": idle_job("mailer", stopped=True),
    "shards": shards("mailer", State.OPEN, State.OPEN),
}


class Page:
    """Polls once a second, from noon on."""

    def __init__(self) -> None:
        self.now = NOON
        self._register = MemoryRegister()
        self._groups = AllGroups(self._register, SHOW_ALL_LIMIT, lists=False, keeps_all=False)
        self._history = History()

    def watch(self, seconds: int, sample: Sample) -> dict[str, Any]:
        """Return the page after `seconds` of such polls. Once the poller has dropped a group, it is not read again."""
        rows = [sample(self.now)]
        for _ in range(seconds):
            self.now += 1
            rows, _ = self._groups.trim([sample(self.now) for _ in rows], PollCache(self._register))
            self._history.update(rows, self.now)
        return self._history.to_json(self.now) | self._history.doubts(self.now)


def kinds(incidents: list[dict[str, Any]]) -> list[str]:
    return [incident["kind"] for incident in incidents]


def elected(now: float) -> Any:
    return row(since=now, sign=now)(now)


@pytest.mark.parametrize("outage", [0, 30])
@pytest.mark.parametrize("stopped", STOPPED.values(), ids=STOPPED)
def test_stopped_group_keeps_its_row_and_its_one_incident(stopped: Sample, outage: int) -> None:
    page = Page()
    [incident] = page.watch(70, stopped)["wrong"]
    page.watch(outage, silent())
    for seconds in (1, 10, 60):
        shown = page.watch(seconds, LOST)
        assert (shown["groups"], shown["wrong"]) == (["mailer"], [incident])
    shown = page.watch(1, elected)
    assert (shown["wrong"], shown["undecided"]) == ([], False)


def test_service_that_has_only_just_stopped_is_missed() -> None:
    page = Page()
    assert page.watch(5, SERVICE)["wrong"] == []
    assert page.watch(1, LOST)["undecided"]
    assert kinds(page.watch(30, LOST)["wrong"]) == ["leaderless"]


@pytest.mark.parametrize("note", [{}, {CONTINUOUS_KEY: True}], ids=["lock", "lead block"])
def test_finished_work_is_not_missed(note: dict[str, Any]) -> None:
    page = Page()
    page.watch(5, row(**LOCK | {"note": note}, state=State.OPEN, since=NOON - 3600))
    shown = page.watch(30, LOST)
    assert (shown["groups"], shown["wrong"]) == ([], [])


def test_outage_at_the_start_is_one_incident_although_members_still_announce_it() -> None:
    def reconnecting(now: float) -> Any:
        members = Peer("mailer", "a", "web", 1, "memcached:a", 7), CUT_OFF
        return row(since=now, sign=now, members=members)(now)

    page = Page()
    page.watch(20, silent(""))  # the store cannot be listed, so no group is known
    assert page.watch(3, reconnecting)["wrong"] == []
    shown = page.watch(30, elected)
    assert kinds(shown["wrong"] + shown["past"]) == ["store"]
    assert kinds(page.watch(3, reconnecting)["wrong"]) == ["impaired"]


def test_outage_and_later_quick_restart_keep_their_times() -> None:
    page = Page()
    for seconds, sample in [(9, elected), (31, silent()), (60, elected), (10, LOST)]:
        page.watch(seconds, sample)
    past = page.watch(1, elected)["past"]
    assert [(entry["since"] - NOON, entry["until"] - NOON) for entry in past] == [(100, 111), (9, 41)]


def test_store_that_keeps_failing_is_counted() -> None:
    page = Page()
    for _ in range(MAX_LISTED_OUTAGES + 5):
        page.watch(5, silent())
        shown = page.watch(5, elected)
    assert [entry.get("count", 1) for entry in shown["past"]] == [1] * (MAX_LISTED_OUTAGES - 1) + [6]
