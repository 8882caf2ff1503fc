"""A `Scheduler`'s processes announce their jobs, so that others can tell which ones differ or are missing."""

import contextlib
import dataclasses
import json
import uuid

import pytest

from election import open_register
from politics import Scheduler
from politics.peers.directory import listening
from politics.peers.peer import SchedulerPeer, describe_differing_jobs, lacks_job, parse
from politics.peers.timing import job_set_of
from tests.support.waiting import until


def announcement(**schedules):
    jobs = job_set_of("shop/", {f"shop/{name}": schedule for name, schedule in schedules.items()})
    return SchedulerPeer("shop/", "a", "web1", 1, _jobs=jobs).properties()


def process(**schedules):
    return parse(announcement(**schedules))


def scheduler(name, store, job_names):
    jobs = Scheduler(name, store=store)
    for job in job_names:
        jobs.cron("0 3 1 1 *", name=job)(lambda: None)
    return jobs


def test_a_process_lacks_only_the_jobs_that_it_does_not_announce():
    peer = process(**{"bill": 60, "eu/a=b c": 60})
    assert lacks_job(peer, "shop/mail")
    assert not lacks_job(peer, "shop/bill")
    assert not lacks_job(peer, "shop/eu/a=b c")


@pytest.mark.parametrize("jobs", ["", "bill", "bill=1\t\x1b[2J=1", "bill=1\t" * 5000 + "bill=1"], ids=range(4))
def test_a_missing_or_malformed_set_proves_nothing(jobs):
    peer = parse(announcement() | {"jobs": jobs})
    assert not lacks_job(peer, "shop/mail")
    assert describe_differing_jobs([peer, process(mail=60)]) == ""


def test_thousands_of_jobs_are_not_announced():
    assert "jobs" not in announcement(**{f"job{number}": 60 for number in range(5000)})


def test_added_removed_and_rescheduled_jobs_differ():
    old = process(same=60, removed=60, moved=60)
    new = process(same=60, added=60, moved=30)
    assert describe_differing_jobs([old, new]) == "added, moved, removed"
    assert describe_differing_jobs([old, old]) == ""


def test_many_differing_jobs_are_counted():
    many = process(same=60, **{f"job{number}": 60 for number in range(25)})
    assert describe_differing_jobs([many, process(same=60)]).endswith("15 more")


def test_the_warning_names_the_job_that_differs(tmp_path, caplog, monkeypatch):
    monkeypatch.setenv("POLITICS_HEARTBEAT", "0.2")
    name = uuid.uuid4().hex
    store = f"sqlite:///{tmp_path}/leases.db"
    with scheduler(name, store, ["drain"]), scheduler(name, store, ["drain", "reindex"]):
        warnings = until(lambda: [text for text in caplog.messages if "disagree" in text and name in text])
    assert "reindex" in warnings[0]
    assert "drain" not in warnings[0]


@pytest.mark.multicast
def test_jobs_that_do_not_fit_into_mdns_are_read_from_the_store(memcached):
    name = uuid.uuid4().hex
    jobs = scheduler(name, memcached.url, [f"job_with_a_long_name_{number}" for number in range(20)])
    with contextlib.closing(open_register(memcached.url)) as register, jobs, listening(register) as peers:

        def is_found_both_ways():
            ours = [peer for peer in peers() if peer.group == f"{name}/"]
            return [peer for peer in ours if peer.store_url and lacks_job(peer, f"{name}/mail")]  # only mDNS has URLs

        (peer,) = until(is_found_both_ways)
    assert not lacks_job(peer, f"{name}/job_with_a_long_name_19")


def test_peer_converts_to_json():
    assert "mail" in json.dumps(dataclasses.asdict(process(mail=60)))
