"""Which jobs a scheduler attempts together."""

from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from politics.scheduling.round_choice import choose_round


@dataclass(eq=False)
class Job:
    joins_rounds: bool = True
    expects_to_run: bool = True
    only_needs_room: bool = False


def jobs(count, **properties):
    return [Job(**properties) for _ in range(count)]


@pytest.mark.parametrize(("count", "free_threads", "room"), [(1, 10, 1), (4, 10, 1), (9, 10, 3), (300, 10, 10)])
def test_round_has_the_first_quarter_of_the_due_jobs_if_they_fit(count, free_threads, room):
    ready = jobs(count)
    assert choose_round(ready, free_threads, 64) == (ready[:room], room, ready[room:])


def test_jobs_that_are_only_read_need_no_room():
    ready = jobs(100, expects_to_run=False)
    assert choose_round(ready, 1, 64) == (ready[:64], 1, ready[64:])


def test_job_that_joins_no_round_goes_alone_in_its_turn():
    ready = [*jobs(2), Job(joins_rounds=False), *jobs(40)]
    first = choose_round(ready, 10, 64)
    assert first.jobs == ready[:2]
    assert choose_round(first.remaining, 10, 64).jobs == [ready[2]]


def test_without_room_the_most_overdue_keep_their_place():
    ready = [*jobs(5), *jobs(3, only_needs_room=True)]
    assert choose_round(ready, 0, 2) == ([ready[4], ready[3]], 0, ready[:3])


@given(
    st.lists(st.builds(Job, st.booleans(), st.booleans(), st.booleans()), min_size=1),
    st.integers(-1, 5),
    st.integers(1, 5),
)
def test_round_makes_progress_within_its_limits(ready, free_threads, max_size):
    chosen = choose_round(ready, free_threads, max_size)
    assert len(chosen.remaining) < len(ready)
    assert len(chosen.jobs) <= max_size
    assert chosen.room <= max(free_threads, 0)
    assert len(chosen.jobs) == 1 or all(job.joins_rounds for job in chosen.jobs)
    assert set(chosen.jobs).isdisjoint(chosen.remaining)
    dropped = set(ready) - {*chosen.jobs, *chosen.remaining}
    assert all(job.only_needs_room and not chosen.room for job in dropped)
