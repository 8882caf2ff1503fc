"""What the last release's manual shows is intact: names, commands, exit codes, JSON keys, metrics and events."""

import json
import logging
from pathlib import Path

import pytest

from tests.released import PREVIOUS
from tests.released.losses import losses
from tests.released.public import PARTS, SNAPSHOT, today

ADVICE = """
This breaks programs that follow the manual, or old processes that read the record. If users gain from the break,
remove it from tests/released/public.json in the same commit, and put the upgrade step in the changelog."""


@pytest.mark.parametrize("part", PARTS)
def test_public_api_is_intact(part: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    released = json.loads(SNAPSHOT.read_text())[part]
    with caplog.at_level(logging.CRITICAL, "politics"):  # deliberate failures would drown the report
        lost = losses(released, today(part, tmp_path, released))
    if lost:
        pytest.fail("\n".join([f"Incompatible with {PREVIOUS}:", *lost, ADVICE]), pytrace=False)


@pytest.mark.parametrize(
    ("released", "today", "reason"),
    [
        ("(name, *, keep=1)", "(name)", "unexpected keyword argument 'keep'"),
        ("(name, *, keep=1)", "(name, *, hold=1)", "unexpected keyword argument 'keep'"),
        ("(name, timeout=1)", "(name, *, timeout=1)", "too many positional arguments"),
        ("(name, timeout=1)", "(name, timeout)", "missing a required argument: 'timeout'"),
        ("(name)", "(name, *, secret)", "missing a required"),
        ("(name, url)", "(url, name)", "'name' is bound to 'url'"),
        ("(name)", "(name, /)", "'name'"),
        ("(*names)", "(name=1)", "too many positional arguments"),
        ("(**options)", "()", "unexpected keyword argument"),
        ("(ttl=10.0)", "(ttl=5.0)", "the default of 'ttl' was 10.0"),
        ("(name)", "", "it cannot be called"),
    ],
)
def test_incompatible_signature_is_reported(released: str, today: str, reason: str) -> None:
    (line,) = losses({"politics:lead": released}, {"politics:lead": today})
    assert line.startswith(f"politics:lead{released}: ")
    assert reason in line


@pytest.mark.parametrize(
    ("released", "today"),
    [
        ("(name, ttl=1)", "(name, ttl=1, *, more=2)"),
        ("(name, ttl)", "(name, ttl=1)"),
        ("(name, *, ttl=1)", "(name, ttl=1)"),
        ("(name, timeout=1)", "(name, *old, timeout=1)"),
        ("(name, keep=1)", "(name, *old, **older)"),
        ("(name, /)", "(title, /)"),
        ("(ttl=1)", "(ttl=...)"),
        ("()", "(*names, ttl=inf, **options)"),
    ],
)
def test_compatible_signature_is_accepted(released: str, today: str) -> None:
    assert losses({"politics:lead": released}, {"politics:lead": today, "politics:new": "()"}) == []


@pytest.mark.parametrize(
    ("name", "was", "now"),
    [
        ("politics lock --wait", "VALUE", None),
        ("politics run --schedule", "VALUE...", "VALUE"),
        ("politics lock free --wait 0 -- true: exit status", "75", "1"),
        ("metric politics_slots_total {result=done}", "", None),
        ("politics status --json: [].leader.host", "a text", None),
        ("politics status --json: [].fence", "a number", "a text"),
        ("election:StoreUnavailable is a ElectionError", "", None),
        ("election.events:EventKind.ELECTED", "'elected'", "'won'"),
    ],
)
def test_removed_or_changed_value_is_reported(name: str, was: str, now: str | None) -> None:
    (line,) = losses({name: was}, {} if now is None else {name: now})
    assert line == (f"{name} is gone" if now is None else f"{name} was {was}, and is {now}")
