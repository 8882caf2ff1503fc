"""Samples of the formats that are new in 0.6.0 open intact. `data/0.6.0/write.py` shows what they contain."""

import json
from pathlib import Path

import pytest

from election import look
from politics import TokenWorker
from tests.released import releases_from

TAKEOVER = ("app1:101", "app2:102", 1893456040100)


@pytest.fixture(params=releases_from("0.6.0"))
def register(request, fake_store):
    """A store that holds the record of a leader that took over from a crashed one."""
    cells = json.loads((Path(__file__).with_name("data") / request.param / "takeover.json").read_text())
    register = fake_store.link()
    for key, data in cells.items():
        assert register.swap(key, bytes.fromhex(data), None)
    return register


def test_record_names_both_leaders(register):
    assert look(register, "job").takeover == TAKEOVER


def test_next_takeover_replaces_it(register, fake_clock):
    fence = look(register, "job").fence
    TokenWorker(group="job", iteration_length=600).start(lambda: None)
    fake_clock.advance(30)
    record = look(register, "job")
    assert record.fence > fence
    assert record.takeover.predecessor == "app2:102"
