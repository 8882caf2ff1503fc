"""Finds the promises of `docs/feeds.md` that a story breaks."""

import itertools

from tests.simulation.feed_ledger.story import Attempt, Story

HANDOVER_SECONDS = 2
"""How long a feeder takes to resign after `feeds retry`, and a standby to see its progress."""
RECOVERY_SECONDS = 15
"""How long after a loss of the store's data a feeder has written the record again."""


def judge(story: Story) -> list[str]:
    faults = list(story.errors)
    for item in range(story.item_count):
        attempts = [attempt for attempt in story.ledger if attempt.item == item]
        if not attempts and _may_be_forgotten_unstarted(story, item):
            continue
        for check in (_is_lost, _is_repeated, _is_retried_wrongly, _exceeds_attempts):
            if fault := check(story, attempts):
                faults.append(f"item {item} {fault}")
    return faults


def _is_lost(story: Story, attempts: list[Attempt]) -> str:
    """Every item ends as done, at the latest in the retry. A store that loses its data can lose dead letters."""
    if not attempts:
        return "was skipped"
    last = attempts[-1]
    if last.outcome == "done":
        has_result = last.item % 2 == 1
        is_missing = has_result and last.item not in story.reduced
        return "lost its result" if is_missing and not _is_disturbed(story, last) else ""
    is_done = any(attempt.outcome == "done" for attempt in attempts)
    may_be_forgotten = any(event.loses_data and event.end > last.start for event in story.events)
    return "" if is_done or may_be_forgotten else "is neither done nor a dead letter"


def _may_be_forgotten_unstarted(story: Story, item: int) -> bool:
    """A crash counts as an attempt, even just before the item starts. The store can then lose that dead letter."""
    if story.plan.attempts > 1:
        return False
    for crash in (event for event in story.events if event.kind == "crash"):
        started = [attempt.item for attempt in story.ledger if attempt.start <= crash.start]
        was_next = item == max(started, default=-1) + 1
        if was_next and any(event.loses_data and event.start > crash.start for event in story.events):
            return True
    return False


def _is_repeated(story: Story, attempts: list[Attempt]) -> str:
    """A finished item runs again only after an event that fell on it, or if nobody remembers the feed's progress."""
    for earlier, later in itertools.pairwise(attempts):
        is_excused = _is_disturbed(story, earlier) or _may_start_over(story, earlier, later)
        if earlier.outcome == "done" and not is_excused:
            return f"was done, and ran again at {later.start:.1f}"
    return ""


def _is_retried_wrongly(story: Story, attempts: list[Attempt]) -> str:
    """The retry of a finished feed delivers each dead letter once. `_is_repeated` finds any other item."""
    retries = [attempt for attempt in attempts if attempt.start >= story.repaired_at]
    return f"was delivered {len(retries)} times by one retry" if len(retries) > 1 else ""


def _exceeds_attempts(story: Story, attempts: list[Attempt]) -> str:
    """While the store keeps its data, an item that has used up its attempts runs again only after `feeds retry`."""
    failures: list[Attempt] = []
    for earlier, later in itertools.pairwise(attempts):
        if earlier.outcome == "failed" and not _is_disturbed(story, earlier):
            failures.append(earlier)
        if not failures or later.start >= story.repaired_at:
            continue
        events = [event for event in story.events if event.start <= later.start]
        recent = [event for event in events if event.end > failures[0].start]
        # A retry that came just before the first failure may have taken effect only after it.
        is_retried = any(event.kind == "retry" for event in events[-len(recent) - 1 :])
        if is_retried or any(event.loses_data for event in recent):
            failures = []
        elif len(failures) >= story.plan.attempts and not _may_get_extra_attempt(story, failures, later):
            return f"ran again at {later.start:.1f}, after {len(failures)} failures"
    return ""


def _may_get_extra_attempt(story: Story, failures: list[Attempt], later: Attempt) -> bool:
    last = failures[-1]
    is_requeued = any(event.kind == "retry" and event.start <= later.start for event in story.events)
    if story.plan.attempts == 1 and not is_requeued:
        return False
    # A feeder assumes an outage until it has seen another item succeed after this one's failure.
    handovers = [event.end + HANDOVER_SECONDS for event in story.events if event.start < last.end]
    since = max([failures[0].end, *handovers])
    return not any(other.outcome == "done" and since < other.start and other.end < last.end for other in story.ledger)


def _is_disturbed(story: Story, attempt: Attempt) -> bool:
    """Return whether an event may have kept the attempt's outcome from being recorded."""
    for event in story.events:
        margin = HANDOVER_SECONDS if event.loses_data or event.kind == "retry" else 0
        if event.start - margin <= attempt.end and attempt.start <= event.end + margin:
            return True
    return False


def _may_start_over(story: Story, earlier: Attempt, later: Attempt) -> bool:
    """Return whether the store lost its data between two attempts, at a time when processes were replaced too."""
    losses = [event for event in story.events if event.loses_data and event.start < later.start]
    restarts = [event for event in story.events if event.before != event.after]
    return any(
        loss.start - HANDOVER_SECONDS < restart.end and restart.start < loss.end + RECOVERY_SECONDS
        for loss in losses
        for restart in restarts
        if loss.end > earlier.start
    )


def describe(story: Story) -> str:
    """Return the story's attempts and events in the order of time, and then its faults."""
    lines = [(story.repaired_at, "the bad items are repaired, and the dead letters retried")]
    for attempt in story.ledger:
        text = f"item {attempt.item} in process {attempt.process}: {attempt.outcome} at {attempt.end:.1f}"
        lines.append((attempt.start, text))
    for event in story.events:
        processes = f"processes {sorted(event.before)} -> {sorted(event.after)}"
        lines.append((event.start, f"{event.kind.upper()} until {event.end:.1f}; {processes}"))
    plan = story.plan
    heading = f"{plan.source}, roles {plan.roles}, attempts={plan.attempts}, listing takes {plan.listing_seconds} s"
    return "\n".join([heading, *(f"{at:8.1f}  {text}" for at, text in sorted(lines)), *judge(story)])
