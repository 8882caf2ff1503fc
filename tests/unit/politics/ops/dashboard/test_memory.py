"""The dashboard remembers what the store has lost. Real workers and the real poller run on the fake clock."""

import contextlib
import json
from typing import Any

import pytest

from election import ElectionError, Lock
from election.cell import LeaseCell
from election.clock import wall_ms
from election.locks.rules import ALWAYS, CONTINUOUS_KEY
from election.record import State
from election.register import is_lease_key
from election.testing.fakes import Fault
from politics import Group, TokenWorker
from politics.ops.dashboard import sources
from politics.ops.dashboard.actions import Actions
from politics.ops.dashboard.parts import PageParts
from politics.ops.forget_notices import write_notice
from politics.ops.status.health_check import Status, check_problems
from politics.ops.status.incidents import HOUR
from politics.ops.status.polling.groups import GroupPoller, no_discovery


class Page:
    """The data of a dashboard that was started without names."""

    def __init__(self, clock: Any, store: Any) -> None:
        self._clock = clock
        self._store = store
        self._parts = PageParts()
        self.link = store.link()
        self.link.names = lambda: sorted(filter(is_lease_key, store.cells))  # the fake lists its other cells too
        self._poll = sources.group_poller(self._parts, contextlib.ExitStack(), self.link, "", [], store.link)
        self._shown: dict[str, Any] = {}

    def __getitem__(self, part: str) -> Any:
        return self._shown[f"store {part}"]

    def watch(self, seconds: float, step: float = 1) -> None:
        """Poll every `step` seconds. The page must give no all-clear while the check of a job on it is critical."""
        for _ in range(round(seconds / step)):
            self._clock.advance(step)
            self._poll()
            self._shown = json.loads(self._parts.since(0)[1])["parts"]
            for name in self["groups"] if self.is_all_clear else ():
                rows = GroupPoller(self._store.link(), "", [name], no_discovery, strict=True).poll()
                assert self[f"group {name}"]["lock"] or check_problems(rows)[0] is not Status.CRITICAL

    @property
    def is_all_clear(self) -> bool:
        return not (self["wrong"] or self["undecided"] or self["outage"])

    def kinds(self, part: str) -> list[str]:
        return [incident["kind"] for incident in self[part]]


@pytest.fixture
def page(fake_clock: Any, fake_store: Any, monkeypatch: pytest.MonkeyPatch) -> Page:
    monkeypatch.setattr(sources, "listening", lambda _: contextlib.nullcontext(no_discovery))
    return Page(fake_clock, fake_store)


def write_catalog(page: Page, state: State) -> None:
    """Write the record of a `run_while_leading`, whose threads the fake clock does not drive."""
    cell = LeaseCell(page.link, "catalog")
    for _ in range(2):  # the first write cannot know the store's generation
        version = page.link.version("catalog")
        record = cell.record(wall_ms(), state, ttl=10.0, note={CONTINUOUS_KEY: ALWAYS}, before=None, over=version)
        assert page.link.swap("catalog", record.encode(), version)


def start_catalog(page: Page) -> None:
    write_catalog(page, State.HELD)
    page.watch(5)
    assert (page["groups"], page.is_all_clear) == (["catalog"], True)


def stop_catalog(page: Page) -> float:
    """Let the page see `catalog` run and stop, and return when it has stopped."""
    start_catalog(page)
    write_catalog(page, State.OPEN)
    return wall_ms() / 1000


def test_stopped_service_is_awaited_and_then_has_no_leader(page: Page) -> None:
    stopped_at = stop_catalog(page)
    page.watch(1)
    assert (page["undecided"], page["wrong"], page["group catalog"]["label"]) == (True, [], "waiting")
    page.watch(60)
    assert (page.kinds("wrong"), page["group catalog"]["label"]) == (["leaderless"], "no leader")
    assert page["wrong"][0]["since"] == pytest.approx(stopped_at, abs=0.1)


def test_restart_of_a_service_is_no_incident(page: Page) -> None:
    stop_catalog(page)
    page.watch(30)
    start_catalog(page)
    assert page["past"] == []


def test_stopped_service_is_one_incident_for_hours_after_its_record_is_lost(page: Page, fake_store: Any) -> None:
    stopped_at = stop_catalog(page)
    page.watch(10)
    fake_store.restart()
    page.watch(30)
    (incident,) = page["wrong"]
    assert (incident["kind"], incident["since"]) == ("leaderless", pytest.approx(stopped_at, abs=0.1))
    assert page["group catalog"]["outages"][-1] == {"since": incident["since"], "until": None}
    page.watch(3 * HOUR, step=60)
    assert (page["groups"], page["wrong"]) == (["catalog"], [incident])

    page.link.cut = True
    page.watch(5)
    assert page["group catalog"]["seen"] is not None, "the row is stale, like any other"
    page.link.cut = False
    start_catalog(page)
    assert page.kinds("past").count("leaderless") == 1


def test_job_that_dies_with_the_store_stays_on_the_page(page: Page, fake_store: Any) -> None:
    worker = TokenWorker(group="mailer")
    worker.start(lambda: None)
    page.watch(30)
    worker.stop()
    fake_store.restart()
    page.watch(30)
    page.watch(2 * HOUR, step=60)
    assert (page["groups"], page.kinds("wrong")) == (["mailer"], ["leaderless"])


def test_first_election_is_awaited_without_any_discovered_member(page: Page, fake_store: Any) -> None:
    fake_store.restart()
    TokenWorker(group="mailer").start(lambda: None)
    page.watch(2)
    assert (page["groups"], page["undecided"]) == (["mailer"], True)
    page.watch(30)
    assert not page["undecided"]


def test_lock_that_was_lost_while_held_does_not_stay(page: Page, fake_store: Any) -> None:
    with Lock("payment-7"):
        page.watch(2)
        assert page["groups"] == ["payment-7"]
    fake_store.restart()
    page.watch(2 * HOUR, step=60)
    assert (page["groups"], page["wrong"]) == ([], [])


def test_restart_is_an_incident_although_the_record_is_back_before_the_next_poll(
    page: Page, fake_clock: Any, fake_store: Any
) -> None:
    workers = [TokenWorker(group="mailer") for _ in range(2)]
    for worker in workers:
        worker.start(lambda: None)
    page.watch(30)
    for restarts in (1, 2):
        fake_store.restart()
        page.watch(30, step=30)
        assert page["group mailer"]["leader"]
        assert (page.kinds("past"), page.is_all_clear) == (["store"] * restarts, True)
        page.watch(30)


@pytest.mark.parametrize("outcome", ["canceled", "done"])
def test_paused_job_keeps_its_last_run_when_its_history_is_lost(page: Page, fake_store: Any, outcome: str) -> None:
    worker = TokenWorker(group="export", iteration_length=HOUR)
    worker.start(lambda term: outcome == "done" or term.lost.wait())
    page.watch(30)
    export = Group("export")
    export.pause()
    assert export.cancel() == (outcome == "canceled")
    page.watch(10)
    fake_store.restart()
    page.watch(30)
    assert export.history() == []
    shown = page["group export"]
    assert (shown["label"], shown["last"]["result"].split()[0]) == ("paused", outcome)


@pytest.mark.parametrize("waited", [60, 2 * HOUR])
def test_forget_ends_the_incident_of_a_lost_record(page: Page, fake_store: Any, waited: float) -> None:
    write_notice(fake_store.link(), "catalog")  # it was forgotten once before, and came back
    stop_catalog(page)
    page.watch(1)
    fake_store.evict("catalog")
    page.watch(waited, step=30)
    write_notice(fake_store.link(), "another")
    page.watch(2)
    assert page.kinds("wrong") == ["leaderless"]
    assert any("politics forget catalog" in line for line in page["group catalog"]["lines"])

    write_notice(fake_store.link(), "catalog")
    page.watch(30)
    assert (page["groups"], page.is_all_clear) == ([], True)
    start_catalog(page)


@pytest.mark.parametrize("action", ["pause", "resume", "run", "retry", "cancel", "resign"])
def test_action_in_an_outage_says_that_nothing_was_done(fake_store: Any, action: str) -> None:
    link = fake_store.link()
    link.cut = True
    with pytest.raises(ElectionError, match=r"Nothing was done.*unreachable"):
        Actions(link).do(action, "mailer")


@pytest.mark.parametrize("action", ["pause", "resign"])
def test_action_whose_response_is_lost_does_not_claim_that(page: Page, action: str) -> None:
    TokenWorker(group="mailer").start(lambda term: term.lost.wait())
    page.watch(30)
    page.link.fail(Fault.UNANSWERED)
    with pytest.raises(ElectionError, match="check"):
        Actions(page.link).do(action, "mailer")
