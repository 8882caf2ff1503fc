"""What a group's timeline shows besides its leaders: the last hour's runs, and the time without a leader. Pure."""

from collections import deque
from collections.abc import Sequence
from typing import Any

from politics.ops.status.incidents import HOUR
from politics.ops.status.wording import outcome_label
from politics.worker.history.runs import DONE, FAILED, SKIPPED, RunRecord

STEP_SECONDS = 5
"""The resolution for runs. It bounds the size of a timeline, however often the job runs."""
MAX_OUTAGES = 100
SEVERITY = {SKIPPED: 0, DONE: 1, FAILED: 3}
"""Of several runs in one step, the most severe is shown. Other outcomes count as 2."""


class Activity:
    """Collects runs and outages across polls, because a run history may cover only minutes. Times are Unix times."""

    def __init__(self) -> None:
        self._outcomes: dict[int, str] = {}  # by step
        self._runs: Sequence[RunRecord] = ()  # the last history that was added
        self._periods: list[dict[str, Any]] = []  # `_outcomes` as JSON, rebuilt whenever that changes
        self._outages: deque[dict[str, Any]] = deque(maxlen=MAX_OUTAGES)

    def add_runs(self, runs: Sequence[RunRecord], now: float) -> None:
        """Add a run history. It may overlap the previous one."""
        if runs is self._runs:  # `RecentRuns` returns the same list until the history changes
            return
        self._runs = runs
        first_step = int(now - HOUR) // STEP_SECONDS
        self._outcomes = {step: outcome for step, outcome in self._outcomes.items() if step >= first_step}
        for run in runs:
            started = run.started.timestamp()
            begin = int(started) // STEP_SECONDS
            end = int(min(started + run.seconds, now + HOUR)) // STEP_SECONDS
            for step in range(max(begin, first_step), end + 1):
                known = self._outcomes.get(step, SKIPPED)
                self._outcomes[step] = max(known, outcome_label(run), key=lambda outcome: SEVERITY.get(outcome, 2))
        self._periods = _as_periods(self._outcomes)

    def set_leaderless(self, since: float | None, now: float) -> None:
        """Start an outage at the time `since`, unless one is open. If `since` is None, end the open outage."""
        is_open = bool(self._outages) and self._outages[-1]["until"] is None
        if since is not None and not is_open:
            self._outages.append({"since": round(since, 3), "until": None})
        elif since is None and is_open:
            self._outages[-1] = self._outages[-1] | {"until": round(now, 3)}

    def to_json(self, now: float) -> dict[str, list[dict[str, Any]]]:
        """Serialize the last hour's `runs` and `outages` as periods, oldest first."""
        return {"runs": _in_last_hour(self._periods, now), "outages": _in_last_hour(self._outages, now)}


def _as_periods(outcomes: dict[int, str]) -> list[dict[str, Any]]:
    """Join consecutive steps that have the same outcome into periods, oldest first."""
    periods: list[dict[str, Any]] = []
    for step, outcome in sorted(outcomes.items()):
        since = step * STEP_SECONDS
        last = periods[-1] if periods else None
        if last and last["until"] == since and last["outcome"] == outcome:
            last["until"] += STEP_SECONDS
        else:
            periods.append({"since": since, "until": since + STEP_SECONDS, "outcome": outcome})
    return periods


def _in_last_hour(periods: Sequence[dict[str, Any]], now: float) -> list[dict[str, Any]]:
    """Return the periods that are still open, or have ended in the last hour."""
    return [period for period in periods if (period["until"] or now) > now - HOUR]
