"""The result of `politics status --check`: a monitoring plugin status and one line of text. Pure.

Nagios, Icinga and Checkmk use a plugin's exit code as its status, and display the first line of its output.
"""

import enum
import re
from collections.abc import Sequence
from dataclasses import replace

from election.values.commands import suggest
from politics.health.each import is_failure_excused, is_manual
from politics.health.recent_run import Recency, ran_since, shards_are_running
from politics.health.verdict import Problem, Reason, Severity, worst_first, worst_level
from politics.ops.status.incidents import HOUR
from politics.ops.status.remedies import remedy
from politics.ops.status.row import Row
from politics.ops.status.summaries import describe_different_jobs
from politics.ops.status.wording import iso_tick, iso_time


class Status(enum.IntEnum):
    """The exit codes of a monitoring plugin."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


MAX_REPORTED_PROBLEMS = 10
"""Further problems are only counted."""
_COMMAND_WITH_QUOTED_NAME = re.compile(r"""(?P<command>`politics (?:feeds )?\w+) (?P<name>(?:'[^']*'|"'")+)""")


def own_groups(rows: Sequence[Row]) -> list[Row]:
    """Return the rows to check when no group was named.

    A group whose members all use a different store belongs to another deployment on this network, and is skipped.
    """
    return [row for row in rows if row.split or not row.elsewhere]


def check_problems(rows: Sequence[Row]) -> tuple[Status, str]:
    """Return the worst status across the groups, and its explanation."""
    if not rows:
        return Status.UNKNOWN, "No groups found. Name the groups to check."
    by_group = {row.group: row for row in rows}
    problems = worst_first(problem for row in rows for problem in row.problems)
    if not problems:
        text = _describe_healthy(rows[0]) if len(rows) == 1 else f"{len(rows)} groups are healthy."
        notes = [f"{row.group}: {jobs}." for row in rows if (jobs := describe_different_jobs(row))]
        return Status.OK, _join_sentences(text, *_first_few(notes))
    worst = worst_level(problems)

    def rank(problem: Problem) -> tuple[int, bool]:
        # A broken source is only a warning, but it may be why its entries are late, so they must not crowd it out.
        level = worst if problem.reason is Reason.SOURCE else problem.level
        return -level, by_group[problem.about].is_entry

    messages = [_describe(problem, by_group[problem.about]) for problem in sorted(problems, key=rank)]
    return Status(worst), _join_sentences(*_first_few(messages))


def _first_few(messages: list[str]) -> list[str]:
    """Return the distinct messages. Those beyond `MAX_REPORTED_PROBLEMS` are only counted."""
    distinct = [*dict.fromkeys(messages)]
    omitted = len(distinct) - MAX_REPORTED_PROBLEMS
    if omitted > 0:
        distinct[MAX_REPORTED_PROBLEMS:] = [f"And {omitted} more."]
    return distinct


def check_recent_runs(rows: Sequence[Row], within: float) -> tuple[Status, str]:
    """Check that each group started a successful run in the last `within` seconds. Return the status and details."""
    # The keys are in order of severity.
    found: dict[Status, list[tuple[Row, str]]] = {
        status: [] for status in (Status.CRITICAL, Status.WARNING, Status.UNKNOWN, Status.OK)
    }
    for row in _expected_to_run(rows):
        level, text = _recent_run(row, within)
        text = _replace_unprintable_names(text, row)
        status = Status.UNKNOWN if level is None else Status(level)
        is_split_scheduler = row.scheduler and row.split  # reported once for all its jobs
        subject = row.scheduler if is_split_scheduler else row.group
        found[status].append((row, f"{subject}: {text.removesuffix('.')}."))
    worst = next(status for status, results in found.items() if results)
    of_entries = [message for row, message in found[worst] if row.is_entry]
    of_others = [message for row, message in found[worst] if not row.is_entry]
    return worst, " ".join(dict.fromkeys([*of_others, *_first_few(of_entries)]))


def _expected_to_run(rows: Sequence[Row]) -> Sequence[Row]:
    """Leave out finished feeds, and jobs that run only when triggered, unless they are named or there are no others."""
    jobs = [row for row in rows if not row.is_source and not row.stands_for_prefix]
    scheduled = [row for row in jobs if row.named or not is_manual(row.lease)]
    return scheduled or jobs or rows


def _recent_run(row: Row, within: float) -> Recency:
    if row.shards:
        return shards_are_running(row.problems)
    if row.stands_for_prefix:
        return Recency(None, "The feed has finished, and nothing else under its prefix has a record of a run.")
    if row.is_source and not row.split:
        return Recency(None, "A source has no runs of its own, and no entry was checked.")
    lease = replace(row.lease, succeeded=row.last_success)
    level, text = ran_since(lease, row.problems, row.now - within, has_members=bool(row.members), period=within)
    is_excused = row.each and lease.failures.count and is_failure_excused(row.each, named=row.named)
    if level is Severity.CRITICAL and is_excused and not row.split:
        level = Severity.WARNING
    return Recency(level, text)


def _join_sentences(*sentences: str) -> str:
    """Join sentences, adding the full stop that a job's error message may lack."""
    *leading, last = sentences
    punctuated = [text.removesuffix(".") + "." for text in leading]
    return " ".join([*punctuated, last])


def _describe(problem: Problem, row: Row) -> str:
    """Return the problem with its subject, its start if that was long ago, and its remedy."""
    sentences = [_with_subject(problem, row)]
    names_its_start = problem.reason is Reason.PAUSED
    if not names_its_start and problem.since is not None and row.now - problem.since >= HOUR:
        sentences.append(f"Since {iso_time(problem.since)}.")
    if advice := remedy(problem, row):
        sentences.append(advice)
    return _replace_unprintable_names(_join_sentences(*sentences), row)


def _replace_unprintable_names(text: str, row: Row) -> str:
    """In advised commands, replace a name that contains `|` with a placeholder, and say where to find the name.

    `format_result` prints `|` as `/`, so the command would otherwise name a different job.
    """
    if not any("|" in found["name"] for found in _COMMAND_WITH_QUOTED_NAME.finditer(text)):
        return text
    status_command = suggest("status", "" if "|" in row.scheduler else row.scheduler, where=row.store_options)
    text = _COMMAND_WITH_QUOTED_NAME.sub(r"\g<command> NAME", text)
    return _join_sentences(text, f"This check cannot print the exact NAME, but `{status_command}` shows it.")


def _with_subject(problem: Problem, row: Row) -> str:
    """Name the problem's subject, so that a problem of a whole store, scheduler or source is reported once."""
    if problem.reason is Reason.STORE:
        return problem.text
    is_about_processes = problem.reason in (Reason.STOPPED, Reason.SPLIT, Reason.ELSEWHERE, Reason.IMPAIRED)
    if is_about_processes and row.scheduler and not row.has_namesake:
        return f"{row.scheduler}: {problem.text}"
    if row.each and (row.orphaned or (problem.reason is Reason.PAUSED and row.each.paused)):
        return f"{row.each.name}: {problem.text}"
    return f"{row.group}: {problem.text}"


def _describe_healthy(row: Row) -> str:
    lease = row.lease
    if row.stands_for_prefix:
        return f"{row.group}: the feed has finished."
    if lease.leader:
        return f"{row.group}: {lease.leader} is the leader."
    if row.shards:
        return f"{row.group}: each shard has an owner."
    if lease.next_tick_ms is not None:
        return f"{row.group}: the next tick is due at {iso_tick(lease.next_tick_ms)}."
    if row.is_source:
        return f"{row.group}: no process reports a problem with this source."
    if is_manual(lease):
        return f"{row.group}: it runs only when triggered."
    return f"{row.group}: free."


def format_result(status: Status, text: str) -> str:
    """Format the plugin's output line. `|` is replaced, because it would start the performance data."""
    return f"{status.name} - {text}".replace("|", "/")
