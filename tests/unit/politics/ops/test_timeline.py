"""What the dashboard makes of successive looks: who led, when nobody did, and what went wrong."""

from typing import Any

import pytest

from politics.ops.overview.incidents import BRIEF, HOUR, Troubles
from politics.ops.overview.timeline import MOST, RETIRED, GroupHistory, History
from tests.support.overview import NOON, row, silent

HANDED_OVER = {"state": "open", "leader": None, "members": []}


def seen(*looks: tuple[float, Any]) -> tuple[History, dict[str, Any]]:
    """What is told after looks at these seconds after noon, each of which found one row."""
    history = History()
    for after, found in looks:
        history.see([found], NOON + after)
    return history, history.told(NOON + looks[-1][0])


def texts(troubles: list[dict[str, Any]]) -> list[str]:
    """What is said of them."""
    return [trouble["text"] for trouble in troubles]


def leaderships(told: dict[str, Any]) -> list[tuple[str, float, float | None]]:
    """Who led since when and until when, in seconds after noon."""
    return [
        (each["leader"], each["since"] - NOON, each["until"] and each["until"] - NOON)
        for each in told["group mailer"]["led"]
    ]


def test_a_killed_leader_fell_silent_and_was_replaced() -> None:
    """The gap begins with its last sign of life, and its slot was interrupted."""
    _, told = seen(
        (1, row(sign=NOON + 0.5)),
        (4, row(sign=NOON + 3.5)),
        (13, row(sign=NOON + 3.5)),
        (14, row(pid=2, since=NOON + 13.7, sign=NOON + 13.7)),
    )
    assert leaderships(told) == [("web:1", 0, 3.5), ("web:2", pytest.approx(13.7), None)]
    assert told["wrong"] == []
    (past,) = told["past"]
    assert past["text"] == "web:1 fell silent during slot 7. web:2 took over."
    assert (past["since"], past["until"]) == (NOON + 3.5, NOON + 13.7)


def test_a_dead_leader_is_missed_after_its_lease() -> None:
    """Not before, since until then nobody can know."""
    history, told = seen((1, row()), (9, row()))
    assert (told["group mailer"]["state"], told["wrong"]) == ("led", [])
    history.see([row()], NOON + 10.5)
    told = history.told(NOON + 10.5)
    assert told["group mailer"]["state"] == "no leader"
    assert texts(told["wrong"]) == ["No leader: web:1 fell silent. One stands by."]
    assert told["wrong"][0]["since"] == NOON


@pytest.mark.parametrize("looked", [True, False], ids=["seen", "between two looks"])
def test_a_handover_is_no_trouble(looked: bool) -> None:
    """Whether the page has seen the lease free for a moment, or only the next leader."""
    free = [(6.0, row(sign=NOON + 5.9, **HANDED_OVER))] * looked
    _, told = seen((5, row(sign=NOON + 3)), *free, (6.2, row(pid=2, since=NOON + 6.1, sign=NOON + 6.1)))
    assert (told["past"], told["wrong"]) == ([], [])
    assert leaderships(told) == [
        ("web:1", 0, pytest.approx(5.9 if looked else 6.1)),
        ("web:2", pytest.approx(6.1), None),
    ]


def test_a_leader_between_two_looks_is_one() -> None:
    """As where the work fails at once: each leader hands over, and the next one leads for a moment."""
    looks = [(at, row(since=NOON + at - 0.2, sign=NOON + at - 0.1, **HANDED_OVER)) for at in range(5, 30, 4)]
    _, told = seen((1, row()), *looks, (30, looks[-1][1]))
    assert (told["past"], told["wrong"]) == ([], [])
    assert told["group mailer"]["since"] == pytest.approx(NOON + 28.9)


def test_terms_that_follow_each_other_are_one() -> None:
    """A worker that is alone is elected for each slot anew; in an hour that would be many lines."""
    _, told = seen(*[(60 * n + 1, row(since=NOON + 60 * n, sign=NOON + 60 * n)) for n in range(30)])
    assert [each["terms"] for each in told["group mailer"]["led"]] == [1] * 30
    moments = [(60 * slot, 60 * slot + second) for slot in range(30) for second in range(0, 60, 5)]
    _, told = seen(*[(at, row(since=NOON + begun, sign=NOON + at)) for begun, at in moments])
    assert [each["terms"] for each in told["group mailer"]["led"]] == [30]


@pytest.mark.parametrize("ahead", [-90, 90])
def test_clocks_may_differ(ahead: float) -> None:
    """What a record says of times is believed only as far as the looks allow it."""

    def led(pid: int, since: float, sign: float) -> Any:
        return row(pid=pid, since=NOON + since + ahead, sign=NOON + sign + ahead)

    signs = [(n, led(1, 0, n - n % 3)) for n in range(1, 9)]
    history, told = seen(*signs)
    assert told["group mailer"]["state"] == "led"
    for n in range(9, 17):
        history.see([led(1, 0, 6)], NOON + n)
    assert history.told(NOON + 17)["group mailer"]["state"] == "no leader"
    history.see([row(pid=2, since=NOON + 16.5, sign=NOON + 16.5)], NOON + 17)
    (past,) = history.told(NOON + 17)["past"]
    assert 10 <= past["until"] - past["since"] <= 12


def test_a_failover_is_no_handover_where_clocks_differ() -> None:
    """The killed leader's clock is ahead, so that its last sign of life, at 6.05, is taken for one at the next look."""
    looks = [(at, row(sign=NOON + sign + 90)) for at, sign in ((6, 2.7), (7, 6.05), (16, 6.05))]
    _, told = seen(*looks, (17, row(pid=2, since=NOON + 16.1, sign=NOON + 16.1)))
    assert texts(told["past"]) == ["web:1 fell silent during slot 7. web:2 took over."]


def test_a_lost_record_that_its_leader_puts_back_changes_nothing() -> None:
    """As after a restart of memcached."""
    _, told = seen((1, row()), (2, row(pid=None)), (3, row(pid=None, state="vacant")), (4, row(sign=NOON + 4)))
    assert leaderships(told) == [("web:1", 0, None)]
    assert (told["past"], told["wrong"]) == ([], [])


def test_while_the_store_is_silent_what_was_known_stays() -> None:
    """It is marked as old, and the silence is told once, however many groups there are."""
    history = History()
    both = ["mailer", "report"]
    history.see([row(group) for group in both], NOON + 1)
    history.see([silent(group) for group in both], NOON + 2)
    history.see([silent(group) for group in both], NOON + 20)
    told = history.told(NOON + 20)
    (trouble,) = told["wrong"]
    assert trouble["text"] == "No answer from the store: memcached at a:11211 did not answer"
    assert (trouble["about"], trouble["since"]) == ("", NOON + 1)
    shown = [told[f"group {group}"] for group in both]
    assert [(each["leader"], each["seen"]) for each in shown] == [("web:1", NOON + 1)] * 2
    history.see([row(group, 2, since=NOON + 21, sign=NOON + 21) for group in both], NOON + 22)
    told = history.told(NOON + 22)
    assert texts(told["past"]) == [trouble["text"]], "nobody says that the leaders fell silent: the store did"
    assert told["group mailer"]["seen"] is None


@pytest.mark.parametrize(("pid", "successor"), [(1, "web:1 leads again."), (2, "web:2 took over.")])
def test_the_end_of_a_lease_is_not_blamed_on_its_leader_if_the_store_was_silent(pid: int, successor: str) -> None:
    """Somebody is elected one lease after the store has come back; one who had died before fell silent himself."""
    empty, found = row(pid=None, state="vacant"), row(pid=pid, since=NOON + 45, sign=NOON + 45)
    _, told = seen((2, row(sign=NOON + 1)), (3, silent()), (34, silent()), (35, empty))
    why = "web:1 could not renew"
    assert texts(told["wrong"]) == [f"No leader: {why}, since the store did not answer. One stands by."]
    _, told = seen((2, row(sign=NOON + 1)), (3, silent()), (34, silent()), (40, empty), (46, found))
    assert f"{why}, since the store did not answer. {successor}" in texts(told["past"])
    _, told = seen((2, row(sign=NOON + 1)), (20, row(sign=NOON + 1)), (21, silent()), (40, empty), (46, found))
    assert f"web:1 fell silent. {successor}" in texts(told["past"])


@pytest.mark.parametrize(
    ("found", "text"),
    [
        (row(pid=None, state="unreadable", trouble="the cell holds pork"), "the cell holds pork"),
        (row(pid=None, elsewhere=True), "Its members use another store than the one looked at."),
        (row(pid=None), "No leader yet. One stands by."),
        (
            row(pid=None, members=[]),
            "The store does not know it, and no member is heard. Are its name and the store right?",
        ),
        (row(split=True), "Its members use different stores, and each store may have a leader of its own."),
        (row(slot=None, tick="2027-01-15T03:00:00Z", work="failed", next=None), "A tick failed."),
        (row(paused=True), "Paused: what comes due is skipped."),
        (row(**HANDED_OVER), "No leader: the last leader has handed over. No member is heard."),
        (
            row(pid=None, state="sharded", shards={"count": 8, "free": "3-5", "owners": []}),
            "Shards without an owner: 3-5.",
        ),
    ],
)
def test_what_is_wrong_is_said_in_words(found: Any, text: str) -> None:
    """From the first look on, which does not know since when, and as long as it lasts."""
    for looks in (1, 5):
        _, told = seen(*[(5 + look, found) for look in range(looks)])
        assert texts(told["wrong"]) == [text]
        assert told["wrong"][0]["since"] == (NOON if found["state"] == "open" else None)
    _, told = seen((5, found), (30, row(sign=NOON + 30)))
    assert told["wrong"] == []


def test_what_nobody_saw_is_not_guessed() -> None:
    """The page slept for longer than a lease, and finds another leader."""
    _, told = seen((1, row()), (60, row(pid=2, since=NOON + 40, sign=NOON + 59)))
    assert [each["end"] for each in told["group mailer"]["led"]] == ["ended unseen", ""]
    assert told["past"] == []


def test_what_matters_most_comes_first() -> None:
    """A group that may have two leaders before one without a leader, and that before one that somebody has paused."""
    history = History()
    history.see([row("a", paused=True), row("b", **HANDED_OVER), row("c", split=True)], NOON + 5)
    assert [trouble["about"] for trouble in history.told(NOON + 5)["wrong"]] == ["c", "b", "a"]


def test_nobody_misses_the_holder_of_a_lock() -> None:
    """Nor what has become of a group that was stopped a day ago."""
    lock = {**HANDED_OVER, "slot": None, "work": None}
    _, told = seen((10, row(**lock)))
    assert (told["group mailer"]["state"], told["wrong"]) == ("free", [])
    held = row(slot=None, work=None, members=[])
    _, told = seen((1, held), (2, row(**lock, sign=NOON + 1.5)), (60, row(**lock, sign=NOON + 1.5)))
    assert [each["end"] for each in told["group mailer"]["led"]] == ["released"]  # the page draws no gap after that
    shards = {"state": "sharded", "leader": None, "members": [], "shards": {"count": 8, "free": "0-7", "owners": []}}
    failed = {**HANDED_OVER, "slot": None, "tick": "2027-01-15T03:00:00Z", "work": "failed", "next": None}
    for retired in (row(**HANDED_OVER), row(**failed), row(**shards)):
        _, told = seen((10, retired))
        assert len(told["wrong"]) > 0
        _, told = seen((RETIRED + 10, retired))
        assert (told["group mailer"]["state"], told["wrong"]) == ("not in use", [])
    _, told = seen((RETIRED + 10, row(**HANDED_OVER | {"members": row()["members"]})))
    assert told["group mailer"]["state"] == "no leader"


def test_a_store_that_has_lost_the_record_is_named() -> None:
    """And not the last leader, who did nothing wrong."""
    job = row(**HANDED_OVER, tick="2027-01-15T08:00:00Z", next="2027-01-15T09:00:00Z")
    ran = row(slot=None, members=[], tick=job["tick"], next=job["next"])
    _, told = seen((1, ran), (2, job), (10, row(pid=None, members=[])))
    assert texts(told["wrong"]) == ["No leader: the store has lost its record, as after a restart. No member is heard."]


def test_nobody_misses_the_leader_of_a_job_between_two_ticks() -> None:
    """A `Scheduler` holds the lease while the job runs, and announces nobody. The next tick must be run, though."""
    job = row(**HANDED_OVER, tick="2027-01-15T08:00:00Z", next="2027-01-15T09:00:00Z")
    _, told = seen((HOUR - 1, job))
    assert (told["group mailer"]["state"], told["group mailer"]["next"], told["wrong"]) == ("free", job["next"], [])
    _, told = seen((HOUR + 60, job))
    assert texts(told["wrong"]) == ["No leader: the last leader has handed over. No member is heard."]


def test_memory_is_bounded() -> None:
    """The last hour is kept, and of a group that changes its leader each second the last hundred leaders."""
    history = History()
    for second in range(500):
        led = row(pid=second + 1, since=NOON + second, sign=NOON + second)
        history.see([led], NOON + second + 0.5)
    assert len(history.groups["mailer"].led) == MOST
    history.see([row(pid=500, since=NOON + 499, sign=NOON + HOUR + 600)], NOON + HOUR + 600)
    told = history.told(NOON + HOUR + 600)
    assert leaderships(told) == [("web:500", 499, None)]
    assert told["past"] == []


def test_a_clock_that_is_set_back_hides_nothing() -> None:
    """What is wrong afterwards is told, though it seems to have begun later; a small step changes nothing."""
    history, told = seen((1, row()), (3600, row(sign=NOON + 3600)), (3599, row(sign=NOON + 3599)))
    assert leaderships(told) == [("web:1", 0, None)]
    for second in range(0, 20, 2):
        history.see([row()], NOON + second)
    assert texts(history.told(NOON + 20)["wrong"]) == ["No leader: web:1 fell silent. One stands by."]
    troubles = Troubles({"database": BRIEF})
    troubles.see("", {}, NOON)
    for at in (NOON + 1, NOON - HOUR):
        troubles.see("", {"database": (None, "silent")}, at)
    assert texts(troubles.told(NOON - HOUR)["wrong"]) == ["silent"]


def test_a_fence_may_be_ahead_of_the_clocks() -> None:
    """As when a machine with a wrong clock once led: nobody is elected after the last sign of life."""
    _, told = seen((60, row(fence=round(NOON * 1000) + 10**7)))
    assert leaderships(told) == [("web:1", 0, 0)]


def test_a_group_that_is_gone_is_forgotten() -> None:
    """With what was wrong with it."""
    history, _ = seen((10, row(paused=True)))
    history.see([], NOON + 11)
    assert history.told(NOON + 11) == {"groups": [], "wrong": [], "past": []}


def test_a_history_of_nothing_is_possible() -> None:
    """A group whose store has been silent since the first look."""
    history, told = seen((10, silent()))
    assert told["group mailer"]["state"] == "unreachable"
    assert isinstance(history.groups["mailer"], GroupHistory)
