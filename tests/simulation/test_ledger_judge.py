"""The ledger's judge notices each kind of broken promise. These stories are written out, and run no worker."""

import re
from pathlib import Path

import pytest

from tests.simulation.ledger.excuses import Excuse
from tests.simulation.ledger.judge import judge
from tests.simulation.ledger.plans import KINDS
from tests.simulation.ledger.story import RUN_SECONDS, Command, Event, Job, Run, Story

DOCS = Path(__file__).parents[2] / "docs"
REBOOT = Event("reboot", 400, 420, loses_data=True, before=frozenset({1, 2}), after=frozenset({1, 3}))
CRASH = Event("crash", 605, 606, loses_data=False, before=frozenset({1, 2}), after=frozenset({1, 3}))

each_kind = pytest.mark.parametrize("kind", KINDS)


def run(start, tick=None, outcome="done"):
    return Run(1, start, start if tick is None else tick, start + RUN_SECONDS, outcome)


def faults(job, second_day, events=(), commands=(), exits=None):
    """Judge a story whose runs are due at 300, 600 and 900. `second_day` has all but the first and the last run."""
    ledger = [run(300), *second_day, run(900)]
    if not job.has_ticks:
        ledger = [Run(entry.process, entry.start, None, entry.end, entry.outcome) for entry in ledger]
    story = Story(job, 300, 1000, ledger, list(events), list(commands), exits or {})
    return [fault.kind for fault in judge(story).faults]


@pytest.mark.parametrize("on_failover", ["rerun", "skip"])
@pytest.mark.parametrize(
    ("second_day", "expected"),
    [
        ([run(600)], []),
        ([run(431, tick=300), run(600)], ["extra"]),
        ([run(600), run(615, tick=600)], ["extra"]),
        ([], ["missing"]),
        ([run(599, tick=600)], ["early"]),
        ([run(625, tick=600)], ["late"]),
    ],
    ids=["right", "doubled after the reboot", "doubled at once", "missing", "early", "late"],
)
@each_kind
def test_regular_run(kind, on_failover, second_day, expected):
    assert faults(Job(kind, on_failover), second_day, [REBOOT], exits={2: 400}) == expected


@each_kind
def test_interrupted_run(kind):
    crashed = Run(2, 600, 600)
    rerun = run(615, tick=600)
    crash = {"events": [CRASH], "exits": {2: 605}}
    assert faults(Job(kind, "rerun"), [crashed, rerun], **crash) == []
    assert faults(Job(kind, "rerun"), [crashed], **crash) == ["missing"]
    assert faults(Job(kind, "rerun"), [crashed, run(630, tick=600)], **crash) == ["late"]
    assert faults(Job(kind, "skip"), [crashed], **crash) == []
    assert faults(Job(kind, "skip"), [crashed, rerun], **crash) == ["extra"]


@each_kind
def test_failed_run(kind):
    failed = run(600, outcome="failed")
    retry = run(660, tick=600)
    assert faults(Job(kind), [failed, retry]) == ["extra"]
    assert faults(Job(kind, on_error="retry"), [failed, retry]) == []
    assert faults(Job(kind, on_error="retry"), [failed]) == ["missing"]
    assert faults(Job(kind, on_error="backoff"), [failed, retry]) == []
    assert faults(Job(kind, on_error="backoff"), [failed, run(620, tick=600)]) == ["early"]


@each_kind
def test_pause(kind):
    commands = [Command("pause", 500), Command("resume", 700)]
    assert faults(Job(kind), [], commands=commands) == []
    assert faults(Job(kind), [run(600)], commands=commands) == ["extra"]
    assert faults(Job(kind), [run(700.5, tick=600)], commands=commands) == ["extra"]


@each_kind
def test_trigger(kind):
    commands = [Command("trigger", 500)]
    assert faults(Job(kind), [run(501), run(600)], commands=commands) == []
    assert faults(Job(kind), [run(600)], commands=commands) == ["missing"]
    assert faults(Job(kind), [run(501), run(520), run(600)], commands=commands) == ["extra"]


@each_kind
def test_cancel(kind):
    commands = [Command("cancel", 602)]
    stopped = Run(1, 600, 600, 603, "stopped")
    assert faults(Job(kind), [stopped], commands=commands) == []
    assert faults(Job(kind), [run(600)], commands=commands) == ["not canceled"]
    assert faults(Job(kind), [stopped, run(603.5, tick=600)], commands=commands) == ["extra"]


def test_backfill():
    job = Job("schedule")
    commands = [Command("backfill", 500, tick=0)]
    assert faults(job, [run(501, tick=0), run(600)], commands=commands) == []
    assert faults(job, [run(501), run(600)], commands=commands) == ["missing", "extra"]


@pytest.mark.parametrize("excuse", Excuse)
def test_excuse_names_a_section_of_the_manual(excuse):
    page, anchor = excuse.section.split("#")
    headings = re.findall(r"^#+ (.*)", (DOCS / page).read_text(encoding="utf-8"), re.MULTILINE)
    assert anchor in [heading.lower().replace(" ", "-") for heading in headings]
