"""Samples of the format that is new in 0.9.0 open intact. `data/0.9.0/write.py` shows what they contain."""

import json

import pytest

from politics.peers import peer
from politics.peers.rivals import rivals_among
from tests.released import releases_from
from tests.support.samples import DATA


@pytest.mark.parametrize("release", releases_from("0.9.0"))
def test_announced_rival_is_recognized(release):
    announcements = json.loads((DATA / release / "rivals.json").read_text())
    members = [peer.parse(properties) for properties in announcements]
    assert [member.host for member in rivals_among(members)] == ["app1", "app2"]
    assert [member.properties() for member in members] == announcements
