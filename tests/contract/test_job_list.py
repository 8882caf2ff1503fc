"""The list of a scheduler's jobs works on every store, and internal cells stay out of the commands' output."""

import secrets

from election.clock import SystemClock
from election.witness import WITNESS_CELL
from politics.worker.cron.job_list import JobListWriter, has_overflowed, list_key, read_job_list
from tests.contract.conftest import each_store
from tests.support.commands import politics
from tests.support.registers import with_prefix


@each_store(lambda kind: True)
def test_job_list_is_stored_and_never_shown(stores, opened):
    scheduler = f"shop-{secrets.token_hex(4)}"
    prefixed_url = with_prefix(stores.url, secrets.token_hex(16))  # the longest prefix
    for url in (stores.url, prefixed_url):
        register = opened(url)
        assert read_job_list(register, scheduler) == set()
        for count in (1, 500):  # the second list needs a larger cell than a lease does
            jobs = {f"{scheduler}/{secrets.token_hex(8)}" for _ in range(count)}
            JobListWriter(register, scheduler, jobs, SystemClock()).check_if_due()
            assert read_job_list(register, scheduler) == jobs
        assert not has_overflowed(register, scheduler)
        too_many = {f"{scheduler}/{secrets.token_hex(36)}" for _ in range(2000)}
        JobListWriter(register, scheduler, jobs | too_many, SystemClock()).check_if_due()
        assert has_overflowed(register, scheduler)

    register = opened(prefixed_url)
    assert register.shard(WITNESS_CELL).swap(WITNESS_CELL, b"not a lease", None)
    assert not register.names()
    digest = list_key(scheduler).removeprefix("\tjobs-")[:8]
    assert not [name for name in opened(stores.url).names() if digest in name or "witness" in name]

    assert digest not in politics("status", "--json", "--store", stores.url).said
    for command in (["status", "--json"], ["doctor"], ["forget", "--unused-for", "30d", "--yes"]):
        ended = politics(*command, "--store", prefixed_url)
        assert ended.status in (0, 1), ended  # doctor finds fault with some test servers
        assert not any(word in ended.said for word in (digest, "jobs-", "twitness", "unreadable")), ended
    assert read_job_list(register, scheduler) == jobs
    assert register.shard(WITNESS_CELL).read(WITNESS_CELL)
