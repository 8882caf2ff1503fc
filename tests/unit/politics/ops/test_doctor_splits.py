"""What `politics doctor` says about a split."""

from dataclasses import replace

import pytest

from politics.ops.doctor.findings import Level, check_peers
from politics.peers.peer import Peer

PRODUCTION = Peer("mailer", "a", "web", 1, "redis:1111", 7, "redis://db.example.com")
STAGING = Peer("mailer", "b", "stage", 2, "redis:2222", 8, "redis://stage.example.com")
COPY = replace(STAGING, store=PRODUCTION.store, _rival=PRODUCTION.id)
SAME_URL = replace(STAGING, store_url=PRODUCTION.store_url)


@pytest.mark.parametrize("other", [STAGING, COPY, SAME_URL], ids=["other store", "copy", "same URL"])
def test_finding_names_the_hosts_their_urls_and_both_remedies(other):
    (finding,) = (each for each in check_peers([PRODUCTION, other], {}) if each.level is Level.DANGER)
    for expected in ("web:1", "stage:2", PRODUCTION.store_url, other.store_url):
        assert expected in finding.text
    assert "one deployment" in finding.remedy
    assert "prefix=NAME" in finding.remedy
