"""Data written by earlier releases stays usable in every store."""

import contextlib
import json
from collections.abc import Callable
from pathlib import Path

import psycopg
import pytest

from election import Candidate, FenceGuard, LeasePolicy, StaleFence, look
from tests.contract.conftest import Stores, released_kinds
from tests.released import PREVIOUS, RELEASED, run_released
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import DEADLINE

FIRST, *LATER = RELEASED

LEAD = """
import json, os, sys
from election import Candidate, LeasePolicy, open_register

register = open_register(sys.argv[1])
first, second = (
    Candidate(register, name, LeasePolicy(ttl=0.5)).campaign(60, plan=lambda _view: {"kept": "note"})
    for name in ("handed over", "left behind")
)
first.resign()
print(json.dumps([first.fence, second.fence, register.identity()]), flush=True)
os._exit(0)
"""


@pytest.mark.parametrize(
    ("release", "stores"),
    [(FIRST, "sqlite"), (FIRST, "memcached"), *((release, "sharded") for release in LATER)]
    + [
        pytest.param(
            release, *each.values, marks=each.marks if release == PREVIOUS else [*each.marks, pytest.mark.nightly]
        )
        for release in LATER
        for each in released_kinds()
        if (release, *each.values) != ("0.2.0", "mysql")  # it had no MySQL store
    ],
    indirect=["stores"],
)
def test_lease_of_an_earlier_release_keeps_its_note_and_fencing_order(stores: Stores, tmp_path: Path, release) -> None:
    first, second, identity = json.loads(run_released(release, LEAD, stores.url, folder=tmp_path))
    register = stores.client()
    assert register.identity() == identity
    for name, fence, ttl in (("handed over", first, 600.0), ("left behind", second, 10.0)):
        found = look(register, name)
        assert found is not None
        assert (found.note, found.fence) == ({"kept": "note"}, fence)
        with Candidate(register, name, LeasePolicy(ttl)).campaign(DEADLINE) as term:
            assert term.fence > fence


GUARD = """
import sys
import psycopg
from election import FenceGuard

with psycopg.connect(sys.argv[1]) as connection:
    guard = FenceGuard("ledger", table=sys.argv[2])
    guard.prepare(connection)
    guard.check(connection, 1764000000000)
"""


@pytest.mark.xdist_group("postgresql")
@pytest.mark.parametrize("release", RELEASED)
def test_fence_table_of_an_earlier_release_rejects_stale_tokens(
    server_of: Callable[[str], PostgreSQLServer], tmp_path: Path, release: str
) -> None:
    port, table = server_of("postgresql").port, f"fences_{release.replace('.', '_')}"
    where = f"host=127.0.0.1 port={port} user=postgres dbname=postgres"
    run_released(release, GUARD, where, table, folder=tmp_path)
    guard = FenceGuard("ledger", table=table)
    with contextlib.closing(psycopg.connect(where)) as connection:
        guard.prepare(connection)
        guard.check(connection, 1764000000000)
        with pytest.raises(StaleFence):
            guard.check(connection, 1763999999999)
