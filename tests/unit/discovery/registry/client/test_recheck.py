"""Which evicted providers a lookup probes."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from discovery.registry import view
from discovery.registry.client import recheck
from discovery.registry.offer import Offer, Service
from discovery.remote.address import Address

HEARTBEAT_SECONDS = 3
SERVER = ("192.0.2.1", 7000)
OFFER = Offer("name", Service("shop", "Prices", str(Address("prices", *SERVER)), ""), str(Address("lender", *SERVER)))


@pytest.mark.parametrize(
    ("is_down", "repeated_at", "lookup_at", "is_probed"),
    [
        pytest.param(False, [], 14, True, id="just evicted"),
        pytest.param(False, [], 16, False, id="evicted long ago"),
        pytest.param(True, [], 16, False, id="died before the outage"),
        pytest.param(True, [12], 20, True, id="held back once"),
        pytest.param(True, [12, 30, 48], 65, True, id="held back by a slow store"),
        pytest.param(True, [12], 65, False, id="held back in an earlier outage"),
    ],
)
def test_lookup_probes_a_provider_while_its_offer_may_exist(monkeypatch, is_down, repeated_at, lookup_at, is_probed):
    clock = SimpleNamespace(now=0)
    for module in (recheck, view):
        monkeypatch.setattr(module, "uptime", lambda: clock.now)
    offers = view.ServiceView()
    rechecker = recheck.Rechecker(offers, Mock(is_down=is_down), Mock(), HEARTBEAT_SECONDS)
    start_probe = Mock()
    monkeypatch.setattr(rechecker, "_start_probe", start_probe)
    offers.put(OFFER)
    offers.note_unreachable(SERVER)
    offers.drop(OFFER.name)
    for seconds in repeated_at:
        clock.now = seconds
        assert rechecker.hold_back(OFFER)
    start_probe.reset_mock()

    clock.now = lookup_at
    rechecker.recheck(OFFER.service_url)
    assert start_probe.called == is_probed
