"""Which runs of APScheduler's jobs a new leader must skip, and which it must catch up.

To a standby with in-memory jobs, every run since it started looks missed, and no run before that does. So each leader
keeps its `RunProgress` in the lease metadata, and its successor moves each job's `next_run_time` to match.

Progress is written right after jobs are submitted. If the leader is killed before that, the jobs may run twice. If it
is killed afterwards, its running jobs die with it, as with a shared job store.
"""

import math
import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Self

from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")

SUBMITTED_MS = "submitted_ms"
NEXT_MS = "next_ms"
LAST_STORED = "last_stored"

FAR_AHEAD_MS = 24 * 3600 * 1000
"""A submitted time further ahead of our clock than this is ignored, because it would block all jobs until then."""
MAX_CATCH_UP_SECONDS = 7 * 24 * 3600
"""How far before its own start a process catches up a job whose `misfire_grace_time` is None."""
MAX_JOB_STORES = 4
"""How many job stores the record has room for."""


@dataclass(frozen=True)
class RunProgress:
    """How far the leaders have got. Times are Unix milliseconds."""

    submitted_ms: int = 0
    """The latest run time that a leader has submitted."""
    next_ms: int | None = None
    """The leader's next run of a job in memory, if it has one. No such run was missed before this time."""
    last_stored: Mapping[int, tuple[int, int]] = field(default_factory=dict)
    """For each persistent job store, the job id and the time of its last recurring run. Aliases and ids are checksums.

    The leader has saved that run in its job store, so a job store in which the run is still due is not shared.
    """

    def note(self) -> dict[str, Any]:
        """Return the lease metadata."""
        last_stored = [[alias, *run] for alias, run in self.last_stored.items()]
        return {SUBMITTED_MS: self.submitted_ms, NEXT_MS: self.next_ms, LAST_STORED: last_stored}

    def learn(self, note: Mapping[str, Any], now_ms: int) -> Self:
        """Return the progress after a read of the lease metadata. Ours stays if the record is behind, or was lost."""
        submitted_ms = note.get(SUBMITTED_MS)
        if type(submitted_ms) is not int or not self.submitted_ms <= submitted_ms < now_ms + FAR_AHEAD_MS:
            return self
        next_ms = note.get(NEXT_MS, self.next_ms)
        if type(next_ms) is not int:
            next_ms = None
        last_stored = _read_last_stored(note.get(LAST_STORED)) or self.last_stored
        return replace(self, submitted_ms=submitted_ms, next_ms=next_ms, last_stored=last_stored)

    def after_run(self, run_time: datetime) -> Self:
        """Return the progress after any job was submitted."""
        return replace(self, submitted_ms=max(self.submitted_ms, _ceil_ms(run_time)))

    def after_stored_run(self, alias: str, job_id: str, run_time: datetime) -> Self:
        """Return the progress after a persistent job store has saved a run of a recurring job."""
        others = [item for item in self.last_stored.items() if item[0] != _checksum(alias)]
        newest = (_checksum(alias), (_checksum(job_id), _ceil_ms(run_time)))
        return replace(self, last_stored=dict([*others, newest][-MAX_JOB_STORES:]))

    def with_next_run(self, run_time: datetime | None) -> Self:
        """Return the progress with another `next_ms`."""
        if run_time is None:
            return replace(self, next_ms=None)
        return replace(self, next_ms=math.floor(1000 * run_time.timestamp()))

    def is_unknown_to(self, alias: str, due_jobs: Iterable[Any]) -> bool:
        """Return whether a job store's due jobs include the last run that a leader saved under the same alias."""
        if _checksum(alias) not in self.last_stored:
            return False
        job_id, run_ms = self.last_stored[_checksum(alias)]
        return any(_checksum(job.id) == job_id and _ceil_ms(job.next_run_time) <= run_ms for job in due_jobs)


def skip_submitted_runs(group: str, jobs: Iterable[Any], progress: RunProgress) -> None:
    """Advance `jobs` past the times that earlier leaders have submitted."""
    latest = to_datetime(progress.submitted_ms)
    after = latest + timedelta(microseconds=1)
    for job in jobs:
        if job.next_run_time is None or job.next_run_time > latest:  # a job without a next time is paused
            continue
        log.info("%s: skipping the runs of %r that were due under an earlier leader", group, job.name)
        # Some triggers ignore `after`, so step through their run times until one is past `latest`.
        previous = None
        following = job.trigger.get_next_fire_time(None, after)
        while following is not None and following <= latest:
            if following == previous:  # the trigger does not advance
                break
            previous = following
            following = job.trigger.get_next_fire_time(following, after)
        if following is None:
            job.remove()
        else:
            job.modify(next_run_time=following)


def first_missed_run(job: Any, progress: RunProgress, added_at: datetime, excused: float) -> datetime | None:
    """Return the first run that no leader has submitted, and that was due before this process had the in-memory job.

    Args:
        job: the job.
        progress: what the earlier leaders have recorded.
        added_at: when this process scheduled the job.
        excused: the seconds by which a run may exceed its `misfire_grace_time`.
    """
    if progress.next_ms is None or job.next_run_time is None:
        return None
    oldest = added_at - timedelta(seconds=(job.misfire_grace_time or MAX_CATCH_UP_SECONDS) + excused)
    since_ms = max(progress.next_ms, progress.submitted_ms + 1, _ceil_ms(oldest))
    if since_ms > _ceil_ms(added_at):
        return None
    since = to_datetime(since_ms)
    missed: datetime | None = job.trigger.get_next_fire_time(None, since)
    if missed is not None and since <= missed < min(added_at, job.next_run_time):
        return missed
    return None


def election_delay(run_time: datetime, elected_at: datetime, limit: float) -> float:
    """Return the seconds for which a run has waited for a leader, up to `limit`."""
    return min(max(0.0, (elected_at - run_time).total_seconds()), limit)


def has_jitter(trigger: Any) -> bool:
    """Return whether a trigger, or one that it combines, picks its times at random."""
    return bool(getattr(trigger, "jitter", None)) or any(map(has_jitter, getattr(trigger, "triggers", ())))


def to_datetime(unix_ms: int) -> datetime:
    return datetime.fromtimestamp(unix_ms / 1000, UTC)


def _read_last_stored(rows: object) -> dict[int, tuple[int, int]]:
    if not isinstance(rows, list | tuple):
        return {}
    last_stored = {}
    for row in rows[-MAX_JOB_STORES:]:
        match row:
            case [int(alias), int(job_id), int(run_ms)]:
                last_stored[alias] = (job_id, run_ms)
    return last_stored


def _ceil_ms(moment: datetime) -> int:
    return math.ceil(1000 * moment.timestamp())


def _checksum(text: str) -> int:
    return zlib.crc32(text.encode(errors="replace"))
