"""`Timing` and `JobSet`: the settings that all members of a group must share, as they announce them. Pure."""

import zlib
from collections.abc import Mapping
from typing import NamedTuple

MAX_TEXT_BYTES = 80
"""Keeps an announcement within one packet. A longer schedule is announced as its beginning and a checksum."""
MAX_JOBS_BYTES = 16_000
"""Room for several hundred jobs. A longer set is not announced, because a store limits each process's announcements."""
JOB_CHECKSUM_DIGITS = 4
"""Short, so that about a dozen jobs fit into one TXT string."""


class Timing(NamedTuple):
    """Each field is a string to compare and to display. It is empty if the member does not announce that setting.

    Attributes:
        schedule: the cron schedule, the `iteration_length`, or a checksum of a `Scheduler`'s jobs.
        lease_ttl: the length of the lease.
    """

    schedule: str = ""
    lease_ttl: str = ""

    def properties(self) -> dict[str, str]:
        """Return the properties for an announcement, which `parse_timing` reads."""
        return {name: text for name, text in self._asdict().items() if text}


REMEDIES = {
    "schedule": "the job runs on the schedule of whichever process leads. Deploy the same one everywhere",
    "lease_ttl": "there can be two leaders if the store loses its data. Stop the group to set one lease_ttl",
    "job": "only the leader's job runs. Unless they are the same job, as after a rename, give each its own group",
}
"""What a disagreement on each setting means, and what to do about it."""


def timing_of(schedule: str, lease_ttl: float) -> Timing:
    """Return the timing to announce, given the description of a schedule and the lease's length in seconds."""
    if not _fits(schedule):
        beginning = schedule.encode("unicode_escape").decode()[: MAX_TEXT_BYTES // 2]
        schedule = f"{beginning}... (checksum {_checksum(schedule)})"
    return Timing(schedule, f"{lease_ttl:g} s")


def describe_jobs(schedules: Mapping[str, object]) -> str:
    """Describe the schedules of a `Scheduler`, by job name, in a string that changes if any of them does."""
    lines = sorted(f"{name} {schedule}" for name, schedule in schedules.items())
    checksum = _checksum("\n".join(lines))
    return f"a job list of {len(lines)} with checksum {checksum}"


def parse_timing(properties: Mapping[str, str]) -> Timing:
    """Read a peer's timing. A value that is not safe to display counts as not announced."""
    return Timing(**{name: displayable(properties.get(name, "")) for name in Timing._fields})


def displayable(text: str) -> str:
    """Return an announced value, or an empty string if it is not safe to display."""
    return text if _fits(text) else ""


def shorten_job_name(name: str) -> str:
    """Return the end of a job's name that fits into an announcement, in whole parts if possible."""
    while not _fits(name) and "." in name:
        name = name.partition(".")[2]
    return name if _fits(name) else _checksum(name)


class AnnouncedJob(NamedTuple):
    """A job's name within its scheduler, and a checksum of its schedule."""

    name: str
    checksum: str


JobSet = tuple[AnnouncedJob, ...]
"""All jobs of a process, sorted. Every scheduler has a job, so an empty set means that they are not announced."""


def job_set_of(group: str, schedules: Mapping[str, object]) -> JobSet:
    """Return the set to announce, given the prefix of a scheduler's leases and its schedules by lease name."""
    checksums = {lease: _checksum(str(schedule))[:JOB_CHECKSUM_DIGITS] for lease, schedule in schedules.items()}
    jobs = tuple(sorted(AnnouncedJob(lease.removeprefix(group), checksum) for lease, checksum in checksums.items()))
    if len(encode_job_set(jobs).encode()) > MAX_JOBS_BYTES:
        return ()
    return jobs


def encode_job_set(jobs: JobSet) -> str:
    """Return the value to announce. Tabs separate the jobs, because a lease name cannot contain one."""
    return "\t".join(f"{job.name}={job.checksum}" for job in jobs)


def parse_job_set(text: str) -> JobSet:
    """Read an announced set. One that is malformed, or not safe to display, counts as not announced."""
    if len(text) > MAX_JOBS_BYTES:
        return ()
    jobs = set()
    for entry in text.split("\t"):
        name, _, checksum = entry.rpartition("=")
        if not name or not entry.isprintable():
            return ()
        jobs.add(AnnouncedJob(name, checksum))
    return tuple(sorted(jobs))


def _fits(text: str) -> bool:
    return text.isprintable() and len(text.encode()) <= MAX_TEXT_BYTES


def _checksum(text: str) -> str:
    return f"{zlib.crc32(text.encode()):08x}"
