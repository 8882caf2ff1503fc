"""`JobBacklog`: the order of the jobs that wait for a thread."""

from collections.abc import Iterable, Sequence

from politics.scheduling.job_watch import JobWatch
from politics.scheduling.round_choice import JobRound, choose_round


class JobBacklog:
    """The jobs of one store that wait only for a thread, the most urgent first.

    Without it, each job that ends would make the scheduler scan and sort all the others. It is only a cache of their
    order: a job stays queued if the backlog is discarded, and its lease is still read before it starts.

    Args:
        tried: the jobs that a pass has just tried. Ties keep this order, which differs between processes.
    """

    def __init__(self, tried: Iterable[JobWatch]) -> None:
        waiting = [watch for watch in tried if watch.only_needs_room and not watch.lead]
        self._jobs: Sequence[JobWatch] = sorted(waiting, key=JobWatch.urgency)

    def __len__(self) -> int:
        return len(self._jobs)

    def pop_round(self, free_threads: int, max_size: int) -> JobRound[JobWatch]:
        """Remove the first jobs, and return them as a round. At least one thread must be free."""
        chosen = choose_round(self._jobs, free_threads, max_size)
        self._jobs = chosen.remaining
        return chosen
