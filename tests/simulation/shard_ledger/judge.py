"""The ledger of a sharded job, and the promises that it must keep."""

from dataclasses import dataclass

SHARDS = 8


@dataclass(frozen=True)
class Line:
    """One line of the ledger.

    Args:
        at: seconds since the start.
        process: the number of a process. A replacement has a new one.
        what: "assigned", "failed to set up" and "revoked" from the hooks, "began" and "failed" from `perform`, or
            "killed" from the test. The test also writes "still drains", once the others have had time to take a
            stopping process's shards.
        shard: None for the test's lines.
        takeover: the `term.takeover` that `perform` began with.
    """

    at: float
    process: int
    what: str
    shard: int | None = None
    takeover: bool = False

    def __str__(self) -> str:
        flag = f" with takeover={self.takeover}" if self.what == "began" else ""
        return f"{self.at:6.2f} s: process {self.process} {self.what}{flag}"


def judge(ledger: list[Line]) -> dict[int, str]:
    """Return the first broken promise of each shard that has one."""
    faults = {shard: _first_fault(_lines_of(shard, ledger)) for shard in range(SHARDS)}
    return {shard: fault for shard, fault in faults.items() if fault}


def describe(ledger: list[Line]) -> str:
    """Return the first broken promise, and the lines of its shard."""
    shard, fault = min(judge(ledger).items())
    return "\n".join([f"shard {shard}: {fault}", *map(str, _lines_of(shard, ledger))])


def _lines_of(shard: int, ledger: list[Line]) -> list[Line]:
    return [line for line in ledger if line.shard in (shard, None)]


def _first_fault(lines: list[Line]) -> str | None:
    shard = _Shard()
    for line in lines:
        if fault := shard.objection(line):
            return f"{line}, although {fault}"
        shard.follow(line)
    if shard.call is None:
        return "nobody was working on it in the end"
    return None


@dataclass
class _Shard:
    """What the ledger has said of one shard so far."""

    owner: int | None = None
    call: Line | None = None
    """The line with which the running call of `perform` began."""
    has_hook_failed: bool = False
    """Whether the last call of `on_assigned` has raised."""
    needs_takeover: bool = False
    allows_takeover: bool = True
    """True at first, because a new store may be unable to rule out an earlier owner."""

    def objection(self, line: Line) -> str | None:
        """Return why `line` must not come next, if it must not."""
        is_retry = self.has_hook_failed and line.process == self.owner
        if line.what == "assigned" and self.owner is not None and not is_retry:
            return f"process {self.owner} had the shard"
        if line.what == "began" and self.has_hook_failed:
            return "its hook had failed"
        if line.what == "began" and self.needs_takeover and not line.takeover:
            return "an owner had died since the last call"
        if line.what == "began" and line.takeover and not self.allows_takeover:
            return "no owner had died since the last call"
        if line.what == "still drains" and self.call is None:
            return "this shard lay idle"
        return None

    def follow(self, line: Line) -> None:
        match line.what:
            case "assigned":
                self.owner = line.process
                self.has_hook_failed = False
            case "failed to set up":
                self.has_hook_failed = True
            case "began":
                self.call = line
                self.needs_takeover = self.allows_takeover = False
            case "failed":
                self.allows_takeover = self.call.takeover  # the next call may have to repeat the repair
                self.call = None
            case "revoked":
                self.owner = self.call = None
            case "killed" if line.process == self.owner:
                self.owner = self.call = None
                self.needs_takeover = self.allows_takeover = True
