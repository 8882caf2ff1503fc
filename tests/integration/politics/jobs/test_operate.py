"""The `politics jobs` commands."""

import json
import math
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from sqlalchemy import update

from politics.jobs import Queue, tables
from tests.support.commands import Result, politics
from tests.support.processes import running
from tests.support.queues import taken
from tests.support.waiting import DEADLINE

HOUR = 3600


@pytest.fixture
def url(empty: str) -> str:
    return empty


@pytest.fixture
def letters(url: str) -> Iterator[Queue]:
    """A queue without retries."""
    with Queue(url, "letters", retries=0) as queue:
        assert queue.size() == 0  # creates the database
        yield queue


def jobs(url: str, *words: object) -> Result:
    return politics("jobs", *words, POLITICS_JOBS=url)


def fail(queue: Queue) -> int:
    """Fail the next job and return its id."""
    job = queue.claim(DEADLINE)
    assert job
    with job:
        raise ValueError("no stamps")
    return job.id


def test_stats_show_each_queue(url: str, letters: Queue) -> None:
    letters.put_many(["Ann", "Bob", "Cid"])
    letters.put("Dan", run_at=timedelta(hours=1))
    fail(letters)
    held = letters.claim(DEADLINE)
    with Queue(url, "parcels") as parcels:
        parcels.put(1)
    assert jobs(url, "pause", "parcels").status == 0
    header, first, second = jobs(url, "stats").out.splitlines()
    assert header.split() == ["queue", "waiting", "later", "running", "done", "dead", "oldest"]
    assert first.split()[:6] == ["letters", "1", "1", "1", "0", "1"]
    assert second.split()[:7] == ["parcels", "(paused)", "1", "0", "0", "0", "0"]
    shown = json.loads(jobs(url, "stats", "--json").out)
    assert [(row["queue"], row["waiting"], row["paused"]) for row in shown] == [
        ("letters", 1, False), ("parcels", 1, True),
    ]  # fmt: skip
    assert held
    assert letters.size() == 2
    assert letters.queues() == ["letters", "parcels"]


def move_back(queue: Queue, seconds: float) -> None:
    """Change all jobs as if they had been enqueued this much earlier."""
    earlier = {"put_at": tables.jobs.c.put_at - seconds, "until": tables.jobs.c.until - seconds}
    queue._database.run(update(tables.jobs).values(earlier))


@pytest.mark.parametrize("is_paused", [False, True])
def test_oldest_counts_a_delayed_job_from_when_it_became_due(url, letters, is_paused):
    if is_paused:
        assert jobs(url, "pause", "letters").status == 0
    letters.put("Ann", run_at=timedelta(hours=5))
    letters.put("Bob", run_at=timedelta(days=1))
    move_back(letters, 4 * HOUR)
    assert letters.stats().oldest is None
    move_back(letters, 2 * HOUR)
    letters.put("Cid")
    [shown] = json.loads(jobs(url, "stats", "--json").out)
    assert (shown["waiting"], shown["later"], shown["paused"]) == (1, 2, is_paused)
    assert shown["oldest"] == pytest.approx(HOUR, abs=DEADLINE)


def test_oldest_never_counts_time_before_a_job_was_enqueued(letters):
    letters.put("Ann", run_at=timedelta(days=-7))
    assert letters.stats().oldest == pytest.approx(0, abs=DEADLINE)
    move_back(letters, HOUR)
    assert letters.stats().oldest == pytest.approx(HOUR, abs=DEADLINE)


def test_oldest_counts_a_due_retry_but_no_running_or_finished_job(url):
    with Queue(url, "letters", backoff=60) as letters:
        letters.put_many(["Ann", "Bob", "Cid"])
        taken(letters).complete()
        fail(letters)
        held = taken(letters)
        assert letters.stats().oldest is None
        held.complete()
        move_back(letters, 2 * HOUR)
        assert letters.stats().oldest == pytest.approx(2 * HOUR - 60, abs=DEADLINE + 30)


def test_stats_watch_refreshes_until_a_signal(url: str, letters: Queue) -> None:
    letters.put("Ann")
    with running(
        sys.executable, "-m", "politics", "jobs", "stats", "--watch", "--json", env={"POLITICS_JOBS": url}
    ) as view:
        view.line('"waiting": 1')
        for job in letters.flush():
            job.complete()
        view.line('"done": 1')
        assert view.stop() == 143


def test_show_prints_the_data_and_error_of_a_dead_letter(url: str, letters: Queue) -> None:
    number = letters.put({"to": "Ann"})
    fail(letters)
    shown = jobs(url, "show", number).out
    assert '{"to": "Ann"}' in shown
    assert "ValueError: no stamps" in shown
    row = json.loads(jobs(url, "show", number, "--json").out)
    assert (row["state"], row["attempt"], row["data"]) == ("dead", 1, {"to": "Ann"})
    assert f"No job {number + 1}" in jobs(url, "show", number + 1).err


def test_infinite_keep_is_null_in_json(url: str, letters: Queue) -> None:
    letters.keep = math.inf
    number = letters.put("Ann")
    for job in letters.flush():
        job.complete()
    assert json.loads(jobs(url, "show", number, "--json").out, parse_constant=pytest.fail)["seconds"] is None
    assert "kept for" not in jobs(url, "show", number).out


def test_list_shows_unfinished_and_dead_jobs_unless_filtered(url: str, letters: Queue) -> None:
    letters.put_many(["Ann", "Bob", "Cid"])
    done = letters.claim(DEADLINE)
    assert done
    done.complete("sent")
    fail(letters)
    assert [line.split()[2] for line in jobs(url, "list").out.splitlines()[1:]] == ["dead", "waiting"]
    assert "ValueError: no stamps" in jobs(url, "list", "--state", "dead").out
    (row,) = json.loads(jobs(url, "list", "--state", "done", "--queue", "letters", "--json").out)
    assert (row["id"], row["result"]) == (done.id, "sent")
    assert jobs(url, "list", "--queue", "parcels").out == "no jobs\n"
    both = jobs(url, "list", "--state", "done", "--queue", "letters", "--queue", "parcels", "--json")
    assert [job["id"] for job in json.loads(both.out)] == [row["id"]]
    assert "there may be more" in jobs(url, "list", "-n", 1).out
    wrong = jobs(url, "list", "--state", "lost")
    assert (wrong.status, "'lost'. Use later, waiting" in wrong.said) == (2, True)


def test_list_keeps_unicode_and_truncates_large_data(url: str, letters: Queue) -> None:
    number = letters.put({"to": "Jürgen", "in": "東京"})
    letters.put("東京" * 100_000)
    table = jobs(url, "list").out
    assert '{"to": "Jürgen", "in": "東京"}' in table
    assert "… (200002 characters)" in table
    assert len(table) < 1000
    assert '{"to": "Jürgen", "in": "東京"}' in jobs(url, "show", number).out
    assert "Other queues: letters" in jobs(url, "list", "--queue", "leters").err


def test_retry_by_id_or_by_queue(url: str, letters: Queue) -> None:
    first, second, third = letters.put_many(["Ann", "Bob", "Cid"])
    for _ in range(3):
        fail(letters)
    assert jobs(url, "retry", first).status == 0
    refused = jobs(url, "retry", first, 99)
    assert refused.status == 1
    assert f"{first} cannot be retried" in refused.said
    assert jobs(url, "retry", "--dead", "letters").out == "letters: dead letters requeued: 2\n"
    assert [job.id for job in letters.flush()] == [first, second, third]
    assert jobs(url, "retry").status == 2


def test_retry_of_a_queue_says_that_it_left_a_canceled_job(url: str, letters: Queue) -> None:
    assert jobs(url, "cancel", letters.put("Ann")).status == 0
    assert "canceled" in jobs(url, "retry", "--dead", "letters").err
    assert letters.size() == 0


def test_retry_takes_several_queues(url: str, letters: Queue) -> None:
    with Queue(url, "bills", retries=0) as bills:
        for queue in (letters, bills):
            queue.put("Ann")
            fail(queue)
        assert jobs(url, "retry", "--dead", "letters", "--dead", "bills").status == 0
        assert (letters.size(), bills.size()) == (1, 1)


def test_retry_is_rejected_while_the_key_is_taken(url: str, letters: Queue) -> None:
    old = letters.put("Ann", key="ann")
    fail(letters)
    letters.put("Ann again", key="ann")
    assert jobs(url, "retry", old).status == 1
    assert jobs(url, "retry", "--dead", "letters").out.endswith(": 0\n")


def test_cancel_dead_letters_waiting_and_running_jobs(url: str, letters: Queue) -> None:
    letters.put_many(["Ann", "Bob"])
    running_job = letters.claim(DEADLINE)
    assert running_job
    assert jobs(url, "cancel", running_job.id, running_job.id + 1).status == 0
    assert letters.claim(0) is None
    assert "canceled by " in jobs(url, "show", running_job.id).out
    assert jobs(url, "cancel", running_job.id).status == 1


def test_retry_of_dead_letters_leaves_canceled_jobs_alone(url: str, letters: Queue) -> None:
    letters.put("Ann")
    fail(letters)
    canceled = [letters.put("Bob"), letters.put("Cy", key="cy")]
    assert jobs(url, "cancel", *canceled).status == 0
    assert jobs(url, "retry", "--dead", "letters").out.endswith(": 1\n")
    assert letters.size() == 1
    assert jobs(url, "retry", *canceled).status == 0
    assert letters.size() == 3


def test_purge_deletes_only_dead_letters_by_default(url: str, letters: Queue) -> None:
    letters.put_many(["Ann", "Bob", "Cid"])
    fail(letters)
    ended = jobs(url, "purge", "letters")
    assert (ended.out, ended.err) == ("letters: jobs deleted (dead): 1\n", "")  # cron would mail an empty line
    assert (
        jobs(url, "purge", "letters", "--state", "waiting,later").out == "letters: jobs deleted (waiting, later): 2\n"
    )


def test_purge_of_a_database_without_jobs_deletes_nothing(url: str, letters: Queue) -> None:
    letters.put("Ann")
    for deleted in (1, 0):
        ended = jobs(url, "purge", "letters", "--state", "waiting")
        assert (ended.status, ended.out.split()[-1]) == (0, str(deleted))


def test_pause_and_resume(url: str, letters: Queue) -> None:
    assert jobs(url, "pause", "letters").status == 0
    letters.put("Ann")
    assert letters.claim(0) is None
    assert jobs(url, "resume", "letters").status == 0
    assert letters.claim(DEADLINE)


def test_missing_database_is_reported_and_not_created(tmp_path: Path) -> None:
    assert "$POLITICS_JOBS" in jobs("", "stats").said
    missing = jobs(f"sqlite:///{tmp_path}/typo.db", "stats")
    assert (missing.status, "cannot open" in missing.said) == (1, True)
    assert not (tmp_path / "typo.db").exists()
