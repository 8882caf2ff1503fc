"""Checks a story's ledger against the manual's promises. Pure: it never asks the library what has happened.

Providers, clients and borrowers write what they did. The lab adds only when each event took place, and which borrower
it killed. All hosts share one clock.
"""

import bisect
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from math import inf

LOAN_TTL_SECONDS = 40.0
LOAN_HOSTS = ("one", "desk")
"""The hosts of the owner and of the borrowers."""
SOON_SECONDS = 10.0
"""How long "immediately" may take on a busy host, once no event is under way. A loan that expires takes much longer."""
NOTICE_SECONDS = 15.0
"""How long the manual gives a client to notice that its provider has frozen, or has vanished from its address."""
CALL_SECONDS = NOTICE_SECONDS + SOON_SECONDS

ONE_BORROWER = "a device never has two valid borrowers"
RUNS_ONCE = "no call runs twice"
FREE_AGAIN = "a device is free again soon after its borrower has left"
LEAVES_UNHEALTHY = "calls leave an unhealthy provider"
CALL_ENDS = "a call ends, even if its provider is frozen"
PROMISES = (ONE_BORROWER, RUNS_ONCE, FREE_AGAIN, LEAVES_UNHEALTHY, CALL_ENDS)

# The limits that docs/discovery-reference.md and the docstring of `Loan` state.
NEW_OBJECT = "a restarted owner lends a Python object immediately, because the old object is gone"
LEFT_DURING_CUT = "a loan runs until it expires if its block ends during a network cut"
KILLED_WITHOUT_CONNECTION = (
    "a killed borrower's loan runs until it expires after a restart of its owner or a new address"
)
KILLED_DURING_RENEWAL = "a loan runs until it expires if its borrower is killed during a renewal"
WAITER_REJOINS = "a waiting borrower rejoins the queue about 15 s after its own address or the owner's has changed"


@dataclass
class Verdict:
    """The broken promises, each with what happened, and how often each promise was checked and each limit needed."""

    broken: list[tuple[str, str]] = field(default_factory=list)
    checked: Counter[str] = field(default_factory=Counter)
    excused: Counter[str] = field(default_factory=Counter)

    def check(self, promise, is_kept, how):
        self.checked[promise] += 1
        if not is_kept:
            self.broken.append((promise, how))


class Ledger:
    """A story's entries. Each has its time `t`, the writer `who`, and an `event`."""

    def __init__(self, entries=()):
        self._by_event = defaultdict(list)
        for entry in entries:
            self.add(entry)

    def add(self, entry):
        bisect.insort(self._by_event[entry["event"]], entry, key=lambda entry: entry["t"])

    def all(self, event, **fields):
        return [entry for entry in self._by_event[event] if fields.items() <= entry.items()]

    def first(self, event, **fields):
        return next(iter(self.all(event, **fields)), None)

    def time_of(self, event, **fields):
        """Return the time of the first such entry, or infinity."""
        return min((entry["t"] for entry in self.all(event, **fields)), default=inf)

    def events_between(self, start, end):
        return [event for event in self.all("event") if event["began"] <= end and event["t"] >= start]

    def after_calm(self, start, seconds):
        """Return the first time after `start` that follows this many `seconds` without an event."""
        for event in self.events_between(start, inf):
            if event["began"] < start + seconds:
                start = event["t"]
        return start + seconds

    def unhealthy_since(self, provider, t):
        """Return since when a provider's health check has been failing at the time `t`, or None."""
        since = None
        for check in self.all("health", who=provider):
            if check["t"] <= t:
                since = None if check["healthy"] else since or check["t"]
        return since


@dataclass(frozen=True)
class Handover:
    """A borrower has left. `lent_again` is the time of the next loan, and `limit` is what may delay it."""

    borrower: str
    device: str
    left: float
    lent_again: float | None
    deadline: float
    limit: str | None


def judge(entries):
    """Return the verdict on a finished story."""
    end = next(entry["t"] for entry in entries if entry["event"] == "end")
    ledger = Ledger(entry for entry in entries if entry["t"] <= end)
    verdict = Verdict()
    for check in (check_loans, check_handovers, check_calls, check_health):
        check(ledger, verdict)
    return verdict


def check_loans(ledger, verdict):
    """No loan starts within the time that `remaining()` has promised to a borrower that is still in its block."""
    for loan in ledger.all("borrowed"):
        for earlier in ledger.all("borrowed", device=loan["device"]):
            if earlier is loan:
                break
            claimed_until = max((claim["until"] for claim in ledger.all("claim", who=earlier["who"])), default=0)
            overlap = min(claimed_until, ledger.time_of("left", who=earlier["who"])) - loan["t"]
            owners = [each for each in ledger.all("started", role="provider") if each["who"].startswith("one/")]
            has_new_owner = any(earlier["t"] < owner["t"] < loan["t"] for owner in owners)
            if overlap > 0 and loan["device"] == "Plotter" and has_new_owner:
                verdict.excused[NEW_OBJECT] += 1
            else:
                how = (
                    f"{loan['who']} got the {loan['device']} {overlap:.1f} s before the end of {earlier['who']}'s loan"
                )
                verdict.check(ONE_BORROWER, overlap <= 0, how)


def handovers(ledger):
    """Yield a `Handover` for each borrower that left while it was its device's latest."""
    for left in ledger.all("left"):
        loan = ledger.first("borrowed", who=left["who"])
        later = (each["t"] for each in ledger.all("borrowed", device=loan["device"]) if each["t"] > loan["t"])
        lent_again = next(later, None)
        if lent_again is None or lent_again > left["t"]:
            limit = limit_on_return(ledger, loan, left)
            deadline = ledger.after_calm(left["t"], SOON_SECONDS + (LOAN_TTL_SECONDS if limit else 0))
            moves = [each["t"] for each in ledger.all("event", kind="new address") if each["host"] in LOAN_HOSTS]
            rejoined = [ledger.after_calm(t, NOTICE_SECONDS + SOON_SECONDS) for t in moves if t < deadline]
            if max(rejoined, default=0) > deadline:
                limit = WAITER_REJOINS
                deadline = max(rejoined)
            yield Handover(left["who"], loan["device"], left["t"], lent_again, deadline, limit)


def limit_on_return(ledger, loan, left):
    """Return the stated limit that keeps a device on loan after its borrower has left, if there is one."""
    if any(event["kind"] == "cut" for event in ledger.events_between(left["t"], left["t"])):
        return LEFT_DURING_CUT
    if left.get("killed"):
        renewed = max((claim["until"] - LOAN_TTL_SECONDS for claim in ledger.all("claim", who=loan["who"])), default=0)
        events = ledger.events_between(renewed, left["t"])
        if any(event["host"] in LOAN_HOSTS and event["kind"] not in ("freeze", "cut") for event in events):
            return KILLED_WITHOUT_CONNECTION
        if left["t"] >= renewed + LOAN_TTL_SECONDS / 3:
            return KILLED_DURING_RENEWAL
    return None


def check_handovers(ledger, verdict):
    for each in handovers(ledger):
        lent_again = each.lent_again or inf
        how = f"the {each.device} was lent again {lent_again - each.left:.1f} s after {each.borrower} had left"
        verdict.check(FREE_AGAIN, lent_again <= each.deadline, how)
        if each.limit and ledger.after_calm(each.left, SOON_SECONDS) < lent_again <= each.deadline:
            verdict.excused[each.limit] += 1


def check_calls(ledger, verdict):
    """A call ends in time, and runs at most once. If its error says that a retry is safe, it has not run at all."""
    for called in ledger.all("called"):
        call = called["call"]
        ended = ledger.first("ended", call=call) or {"t": inf, "maybe_executed": True}
        runs = [each["who"] for each in ledger.all("ran", call=call)]
        how = f"call {call} ran at {runs}, and its client got {ended.get('error', 'the result')}"
        verdict.check(RUNS_ONCE, len(runs) <= int(ended["maybe_executed"]), how)
        seconds = ended["t"] - called["t"]
        verdict.check(CALL_ENDS, seconds <= CALL_SECONDS, f"call {call} took {seconds:.1f} s")


def check_health(ledger, verdict):
    """Soon after a provider's check has begun to fail, the other provider answers every call."""
    for called in ledger.all("called"):
        started = (each["who"] for each in ledger.all("started", role="provider") if each["t"] < called["t"])
        providers = {name.partition("/")[0]: name for name in started}  # the latest of each host
        for provider in providers.values():
            since = ledger.unhealthy_since(provider, called["t"])
            ended = ledger.first("ended", call=called["call"])
            if since is None or ended is None or ledger.events_between(called["t"], ended["t"]):
                continue
            has_left = ended["answer"] not in (provider, None)
            if has_left or called["t"] > ledger.after_calm(since, SOON_SECONDS):
                outcome = ended.get("error", "an answer from it")
                how = f"call {called['call']}, {called['t'] - since:.1f} s after {provider} became unhealthy: {outcome}"
                verdict.check(LEAVES_UNHEALTHY, has_left, how)
