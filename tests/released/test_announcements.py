"""Stored announcements, with their rivals, are still understood."""

import json

from discovery.store_announcements.cells import ROSTER, read_roster, read_sheet, sheet_key
from politics.peers import peer
from politics.peers.rivals import rivals_among
from tests.released import written_since
from tests.support.samples import DATA


@written_since("0.4.0")
def test_scheduler_announcement(samples):
    cells = {key: bytes.fromhex(data) for key, data in json.loads((samples / "announcements.json").read_text()).items()}
    (process,) = read_roster(cells[ROSTER]).revisions
    (notice,) = read_sheet(cells[sheet_key(process)]).notices.values()
    announced = peer.parse(notice)
    assert (peer.display_name(announced), announced.host) == ("office", "app1")


@written_since("0.9.0")
def test_announced_rival_is_recognized(release):
    announcements = json.loads((DATA / release / "rivals.json").read_text())
    members = [peer.parse(properties) for properties in announcements]
    assert [member.host for member in rivals_among(members)] == ["app1", "app2"]
    assert [member.properties() for member in members] == announcements
