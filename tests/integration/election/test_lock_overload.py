"""More callers want locks than a process can serve. It keeps what it holds, and its scheduled job keeps its ticks."""

import itertools
import json
import sys

import pytest

from election.register import BatchRegister
from tests.support.processes import python, running
from tests.support.programs.overloaded_holder import OVERLOAD_SECONDS, THREADS, TICK_SECONDS
from tests.support.registers import with_timeout
from tests.support.servers.distant_link import distant_link
from tests.support.servers.memcached import Memcached
from tests.support.servers.redis import RedisServer
from tests.support.waiting import DEADLINE, SOON, STEADY_TTL

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.timeout(6 * DEADLINE),
    pytest.mark.real_time(reason="a pause skips a tick"),
]

RIVAL = f"""
import pathlib, sys
from election import Lock

lock = Lock("report", store=sys.argv[1], ttl={STEADY_TTL})
assert lock.try_acquire() is None
pathlib.Path(sys.argv[2] + ".rival").touch()
with lock, open(sys.argv[2], "a") as ledger:
    ledger.write("rival enters\\n")
"""
LOAD = 3
MAX_THREADS_OF_TASKS = 400
"""A task needs a thread only if its release meets a renewal or a poll, and each of those has a limited size."""


@pytest.mark.parametrize("callers", ["tasks", "threads"])
@pytest.mark.parametrize("round_trip_ms", [0, 100])
@pytest.mark.parametrize("new_server", [RedisServer, Memcached], ids=["redis", "memcached"])
def test_rival_never_enters_and_no_tick_is_lost(new_server, round_trip_ms, callers, tmp_path):
    ledger = tmp_path / "ledger"
    ledger.touch()
    with new_server() as server, distant_link(server.port, round_trip_ms / 1000) as port:
        direct = with_timeout(SOON, server.url)
        url = direct.replace(f":{server.port}", f":{port}") if round_trip_ms else direct
        program = sys.executable, "-m", "tests.support.programs.overloaded_holder"
        with running(*program, url, ledger, callers, LOAD) as holder:
            holder.line("holding", timeout=2 * DEADLINE)
            with python(RIVAL, direct, str(ledger)) as rival:
                assert rival.result(timeout=3 * DEADLINE)[0] == 0
            entries = ledger.read_text().splitlines()
            blocks = [entry for entry in entries if not entry.startswith("tick")]
            assert blocks == ["holder enters", "holder leaves", "rival enters"], holder.lines[:20]
            report = json.loads(holder.line("{"))

    during = entries[entries.index("holder enters") + 1 : entries.index("holder leaves")]
    ticks = [int(entry.split()[1]) for entry in during]
    print(*holder.lines[:20], f"{len(ticks)} ticks", sep="\n")
    assert report["outcomes"].keys() == {"served"}
    assert len(ticks) >= OVERLOAD_SECONDS // TICK_SECONDS
    assert {later - earlier for earlier, later in itertools.pairwise(ticks)} == {TICK_SECONDS}
    assert report["most_waiting"] > BatchRegister.batch_size
    callers_threads = THREADS if callers == "threads" else 0
    assert report["most_threads"] < callers_threads + MAX_THREADS_OF_TASKS
