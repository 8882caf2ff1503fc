"""Samples of the formats that are new in 0.7.0 open intact. `data/0.7.0/write.py` shows what they contain."""

import contextlib
import json
from datetime import datetime

import pytest

from election import open_register
from politics import Group, TokenWorker
from tests.released import releases_from
from tests.support.samples import DATA
from tests.support.waiting import SOON, until

pytestmark = pytest.mark.parametrize("release", releases_from("0.7.0"))


def test_memcached_is_trusted_from_its_recorded_first_use(release, own_memcached):
    """A reader records no first use, so only the sample's can end the wait."""
    for key, item in json.loads((DATA / release / "memcached.json").read_text()).items():
        own_memcached.ask(f"set {key} {item['flags']} 0 {len(item['data'])}\r\n{item['data']}")
    with contextlib.closing(open_register(f"{own_memcached.url}?timeout={SOON:g}")) as register:
        until(lambda: register.remembers(0.0), "the server to be trusted")
        assert not register.remembers(3600.0)


def test_failed_tick_is_known_after_skips_and_can_be_repaired(release, fake_store, fake_clock):
    sample = json.loads((DATA / release / "failed_tick.json").read_text())
    tick = datetime.fromisoformat(sample["tick"])
    fake_clock.advance(300)
    register = fake_store.link()
    for key, data in sample["cells"].items():
        assert register.swap(key, bytes.fromhex(data), None)
    group = Group("job", store=register)
    [lease] = group.status().leases
    assert lease.failed_tick_ms == tick.timestamp() * 1000
    assert lease.failed_tick_ms < lease.tick_ms

    TokenWorker(group="job", schedule="* * * * *").start(lambda: None)
    group.trigger(tick)
    fake_clock.advance(30)
    [lease] = group.status().leases
    assert lease.failed_tick_ms is None
    assert lease.failures.count == 0
