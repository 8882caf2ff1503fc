"""Tracks open incidents, and those resolved in the last hour. An incident is a problem with its duration. Pure."""

import bisect
import re
from collections import deque
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

HOUR = 3600.0
"""How long resolved incidents are kept, in seconds."""
MIN_INCIDENT_SECONDS = 3.0
"""Shorter incidents are not listed. A graceful handover takes less than this."""
MAX_INCIDENTS = 200
"""The limit for open incidents, and separately for resolved ones."""
MAX_LISTED_OUTAGES = 20
"""How many resolved incidents of the store itself are listed with their own times. Earlier ones are only counted."""
QUOTING_KINDS = ("failed", "failing", "retrying", "shards", "unhealthy")
"""The kinds whose text ends with a job's error or another cause. In the others, advice follows the first sentence."""
FAILURE_KINDS = ("failing", "failed", "retrying")
"""The stages of one failure, most severe first."""
HANG_KINDS = ("hanging", "overdue")
"""The same for a run that does not end."""
SERVICE_KINDS = ("gone", "unhealthy")
"""The same for a service whose health check fails."""

Problems = Mapping[str, tuple[float | None, str]]
"""The problems found by one poll: kind -> (start time, or None if unknown; description)."""


@dataclass(slots=True)
class Incident:
    """An open or resolved problem. Times are Unix times.

    Attributes:
        about: The affected group, queue or service; empty for the store itself.
        since: When it started; None if that was before the first poll.
        seen: When it was first observed.
        until: When it was resolved; None while it is open.
        minor: Whether it may be intentional, like a pause.
        repeats: When the earlier incidents of the same group and kind were resolved. This one replaces them.
    """

    about: str
    text: str
    since: float | None
    seen: float
    until: float | None = None
    minor: bool = False
    kind: str = ""
    repeats: tuple[float, ...] = ()

    def to_json(self) -> dict[str, Any]:
        """Serialize the incident for the dashboard."""
        result: dict[str, Any] = {
            "about": self.about,
            "text": self.text,
            "since": rounded(self.since),
            "until": rounded(self.until),
            "minor": self.minor,
            "kind": self.kind,
        }
        if self.repeats:
            result["count"] = len(self.repeats) + 1
        return result


def rounded(moment: float | None) -> float | None:
    """Round a Unix time to milliseconds, for JSON."""
    return None if moment is None else round(moment, 3)


def _cause(incident: Incident) -> tuple[str, str]:
    """Return what repeated incidents have in common. A flaky job alternates between `failed` and `failing`."""
    kind = "failed" if incident.kind == "failing" else incident.kind
    return incident.about, kind


def _next_stage(kind: str, problems: Problems) -> str | None:
    """Return the kind among `problems` that continues an incident of this kind, if there is one."""
    if kind in problems:
        return kind
    for stages in (FAILURE_KINDS, HANG_KINDS, SERVICE_KINDS):
        if kind in stages:
            return next((stage for stage in stages if stage in problems), None)
    return None


def _not_before(times: tuple[float, ...], earliest: float) -> tuple[float, ...]:
    """Return the sorted `times` from `earliest` on."""
    return times[bisect.bisect_left(times, earliest) :]


def _without_advice(incident: Incident) -> str:
    """Return what happened, but not what to do about it, which would mislead once the incident is resolved."""
    if incident.kind in QUOTING_KINDS:
        return incident.text
    return re.split(r"(?<=\.) (?=[A-Z])", incident.text, maxsplit=1)[0]


@dataclass(slots=True)
class IncidentLog:
    """The incidents of one data source.

    Args:
        kinds: The incident kinds, most severe first, each with the seconds it must last to be listed.
        minor: The kinds that may be intentional.
    """

    kinds: Mapping[str, float]
    minor: tuple[str, ...] = ()
    ongoing: dict[str, dict[str, Incident]] = field(default_factory=dict)
    """Open incidents, by group or queue and then by kind."""
    past: deque[Incident] = field(default_factory=lambda: deque(maxlen=MAX_INCIDENTS))
    """The latest resolved incident of each group and kind, and the store's own incidents, oldest first."""
    _undecided: dict[str, Incident] = field(default_factory=dict)
    """The failures whose job is running again, by group. They are listed as resolved, and reopened if it fails too."""
    _first_poll: float | None = None
    """The `now` of the first `update`. All updates from one poll have the same `now`."""

    def update(
        self, about: str, problems: Problems, now: float, *, expected: Collection[str] = (), is_rerunning: bool = False
    ) -> None:
        """Record the current problems of a group or queue, and resolve its other incidents.

        The kinds in `expected` count as minor for now. `is_rerunning` says that a run is in progress after a failure.
        """
        if self._first_poll is None:
            self._first_poll = now
        before = [*self.ongoing.pop(about, {}).values()]
        if about in self._undecided:
            before.append(self._undecided.pop(about))

        # 1. Find the incidents that continue, perhaps as another kind. If two become one, the older remains.
        continued: dict[str, Incident] = {}
        ended: list[Incident] = []
        for incident in sorted(before, key=lambda incident: incident.seen):
            stage = _next_stage(incident.kind, problems)
            if stage:
                continued.setdefault(stage, incident)
            else:
                ended.append(incident)

        # 2. Continue or open an incident for each problem. One that the first poll did not find has just started.
        for kind, (since, text) in problems.items():
            if since is None and now != self._first_poll:
                since = now
            incident = continued.get(kind) or Incident(about, text, since, now)
            incident.kind = kind
            incident.until = None
            incident.text = text
            incident.minor = kind in self.minor or kind in expected
            self.ongoing.setdefault(about, {})[kind] = incident

        # 3. Resolve the others. Minor and brief ones are not kept.
        for resolved in ended:
            if resolved.minor or now - resolved.seen < self.kinds[resolved.kind]:
                continue
            resolved.text = _without_advice(resolved)
            if is_rerunning and resolved.kind in FAILURE_KINDS:
                resolved.until = resolved.until or now
                self._undecided[about] = resolved
            else:
                resolved.until = now
                self._add_resolved(resolved)

    def add(self, about: str, kind: str, text: str, since: float, until: float) -> None:
        """Add an incident that is already resolved."""
        self._add_resolved(Incident(about, text, since, since, until, kind=kind))

    def add_unless_listed(self, about: str, kind: str, text: str, since: float, until: float) -> None:
        """Like `add`, unless an incident of this kind has lasted until `since` or longer, and so has the same cause.

        If that one has the same text too, it now lasts `until` then.
        """
        is_open = kind in self.ongoing.get(about, {})
        ended = [item for item in self.past if _cause(item) == (about, kind) and (item.until or 0.0) >= since]
        if not is_open and not ended:
            self.add(about, kind, text, since, until)
        elif ended and ended[-1].text == text:
            ended[-1].until = until

    def _add_resolved(self, incident: Incident) -> None:
        """Count a repeated incident instead of listing it again, so that one flaky job cannot push out the others."""
        self.past.append(incident)
        alike = [item for item in self.past if _cause(item) == _cause(incident)]
        limit = 1 if incident.about else MAX_LISTED_OUTAGES
        if len(alike) > limit:
            oldest, successor = alike[:2]
            self.past.remove(oldest)
            successor.repeats = _not_before((*oldest.repeats, oldest.until or oldest.seen), incident.seen - HOUR)

    def open_problems(self, about: str) -> Problems:
        """Return the open incidents of a group, in the form that `update` needs to keep them open."""
        return {kind: (incident.since, incident.text) for kind, incident in self.ongoing.get(about, {}).items()}

    def has_unlisted(self, now: float) -> bool:
        """Return whether a problem has not yet lasted long enough to be listed."""
        ongoing = (incident for incidents in self.ongoing.values() for incident in incidents.values())
        return any(self._is_too_new(incident.kind, incident.since, now) for incident in ongoing)

    def drop(self, about: str, kind: str) -> None:
        """Discard an open incident that a more specific one replaces."""
        self.ongoing.get(about, {}).pop(kind, None)

    def open_incidents(self, now: float) -> list[Incident]:
        """Return the open incidents, most severe first."""
        ranks = {kind: rank for rank, kind in enumerate(self.kinds)}
        ongoing = [
            incident
            for incidents in self.ongoing.values()
            for kind, incident in incidents.items()
            if not self._is_too_new(kind, incident.since, now)
        ]
        return sorted(ongoing, key=lambda incident: (ranks[incident.kind], incident.about))

    def _is_too_new(self, kind: str, since: float | None, now: float) -> bool:
        """Return whether an open incident has not yet lasted long enough to be listed."""
        if since is None:
            return False
        age = now - since  # negative if a clock was set back
        return 0 <= age < self.kinds[kind]

    def to_json(self, now: float, limit: int = MAX_INCIDENTS) -> dict[str, list[dict[str, Any]]]:
        """Serialize up to `limit` open incidents (worst first) and the last hour's resolved ones (latest first)."""
        while self.past and (self.past[0].until or 0.0) < now - HOUR:
            self.past.popleft()
        for incident in self.past:
            incident.repeats = _not_before(incident.repeats, now - HOUR)
        undecided = [incident for incident in self._undecided.values() if (incident.until or 0.0) >= now - HOUR]
        resolved = [*self.past, *undecided]
        return {
            "wrong": [incident.to_json() for incident in self.open_incidents(now)[:limit]],
            "past": [incident.to_json() for incident in reversed(resolved)],
        }
