"""What `politics status` shows on an ordinary screen: nothing is cut off, and the worst comes first."""

from typing import Any

import pytest
from rich.text import Text

from politics.cli import common, status_view
from politics.cli.common import aligned, wrapped
from politics.ops.overview.timeline import History
from tests.support.overview import NOON, row

POD = {"host": "mailer-deployment-7d9f8b6c5d-x2kqz", "pid": 4194304}


class Screen(common._Console):
    """A terminal of 80 columns and 24 lines."""

    is_screen = True


@pytest.fixture(autouse=True)
def screen(monkeypatch: pytest.MonkeyPatch) -> Any:
    """What the command line prints on."""
    screen = Screen(force_terminal=True, soft_wrap=True, width=80, height=24)
    monkeypatch.setattr(common, "out", screen)
    monkeypatch.setattr(status_view, "out", screen)
    return screen


def test_a_leader_without_room_is_the_first_of_the_members() -> None:
    """So its line does not break in the middle of a name, and nothing is said twice."""
    members = [
        {"host": "db", "pid": 1, "leads": False, "fence": None, "store": ""},
        {**POD, "leads": True, "fence": 1, "store": ""},
    ]
    found = row("reports-of-all-customers", leader=POD, members=members, lease_left=9.0)
    assert status_view.picture([found]).plain.splitlines() == [
        "group                     state  left   slot",
        "reports-of-all-customers  led    9.0 s  7 running",
        "  mailer-deployment-7d9f8b6c5d-x2kqz:4194304 leads",
        "  db:1 stands by",
        "store: memcached://a",
    ]
    unheard = status_view.picture([{**found, "members": []}]).plain
    assert "\n  mailer-deployment-7d9f8b6c5d-x2kqz:4194304 leads\n" in unheard


def test_the_worst_is_seen_without_scrolling() -> None:
    """However many groups there are. Those in order are counted if they have no room."""
    rows = [row(f"group {number:02}") for number in range(40)]
    rows[20] |= {"failures": 1, "work": "failed", "error": "ValueError: no"}
    rows[30] = row("group 30", sign=NOON - 60)
    history = History()
    history.see(rows, NOON)
    lines = status_view.fitting(rows, "", history.wrong(NOON)).plain.splitlines()
    assert [line.split("  ")[0] for line in (lines[1], lines[3], lines[5])] == ["group 30", "group 20", "group 00"]
    assert lines[-2:] == ["23 more: make the terminal larger, or name the groups to watch", "store: memcached://a"]
    assert len(lines) <= 23
    whole = status_view.picture(rows, troubles=history.wrong(NOON)).plain
    assert whole.endswith("\nin trouble: group 30, group 20\nstore: memcached://a")


def test_cells_without_room_stand_below() -> None:
    """The others stay in their columns, so a number is not taken for that of another column."""
    long = "thumbnails-of-all-videos-that-customers-have-uploaded"
    rows = [("queue", "waiting", "dead", "error"), (long, "7", "1", "E" * 40), ("a", "1", "0", "-")]
    assert [line.plain for line in aligned(rows)] == [
        "queue                           waiting  dead  error",
        f"{long}\n                                7        1\n    {'E' * 40}",
        "a                               1        0     -",
    ]
    title, wide = aligned([("queue", *["1234567890"] * 5), ("a" * 90, *"12345")])
    assert len(title.plain) == 80  # the widest column has made room for the others
    assert wide.plain.splitlines()[0] == "a" * 90


@pytest.mark.parametrize(
    "text",
    [
        "what comes due is skipped, until you say: politics resume 'import of partner files'",
        "the commands for jobs need a library: /srv/mailer/.venv/bin/python -m pip install 'sqlalchemy>=2'",
        "it is a lock, which no order changes; see `politics status report --servers 10.0.0.5:11211`",
        "its page has more than there is room for here, see https://example.org/politics/a/long/path/to/a/page.html",
    ],
)
def test_no_line_ends_in_what_people_copy(screen: Any, text: str) -> None:
    """A shell would run the first half of a command."""
    first, second = wrapped(Text(text), screen, 4).plain.splitlines()
    assert second.startswith(("    politics resume", "    /srv/mailer", "    `politics status", "    https://"))
    assert f"{first} {second.strip()}" == text
