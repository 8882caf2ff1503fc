"""Proxies and loans outlast a change of their provider's address."""

import json

import pytest

from tests.hosts.moved_owner import DEVICES
from tests.hosts.network import inside
from tests.support.processes import ROOT


@pytest.mark.parametrize("move", ["late", pytest.param("renumbered", marks=pytest.mark.nightly)])
def test_kept_proxies_follow_the_health_of_a_moved_provider_and_notice_its_freeze(move):
    assert json.loads(inside("tests.hosts.kept_proxies", move)) == {
        "unhealthy": "healthy",
        "unhealthy, async": "healthy",
        "call from before the move": "lost",
        "call": "lost",
        "async call": "lost",
        "generator": "lost",
        "idle connection": "healthy",
    }


@pytest.mark.parametrize(("first", "second"), [("after", "before"), ("before", "after"), ("never", "before")])
def test_restarted_owner_honors_a_loan_whenever_its_host_got_an_address(first, second):
    results = json.loads(inside("tests.hosts.restarted_owner", str(ROOT), first, str(ROOT), second))
    assert results == {"honored": True, "returned": True}


@pytest.mark.nightly
def test_leaving_a_block_returns_the_device_to_a_moved_owner():
    assert json.loads(inside("tests.hosts.moved_owner")) == dict.fromkeys(DEVICES, True)
