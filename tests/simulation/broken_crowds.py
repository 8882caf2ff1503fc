"""The rules for combined requests and failed batches (15 to 17), each broken on purpose."""

import contextlib
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import election.cell
import election.locks.candidates
import election.term
from election import Candidate, LeaseTerm
from election.batching import BatchFailed, swap_in_batch
from election.cell import LeaseCell
from election.lease import Lease
from election.locks.candidates import SharedCell
from election.record import Record
from election.register import Register
from election.stores.connections.combiner import Combiner
from tests.simulation.breakages import Breakage
from tests.simulation.crowds import CROWD_FAULTS, CrowdWorld
from tests.simulation.threads import Event, world

Patch = tuple[Any, str, Any]

_call = Combiner.call
_attempt = Candidate.attempt
_settle_takeover = Candidate._settle_takeover
_start_term = Candidate._start_term
_settle_release = LeaseTerm._settle_release
_swap = LeaseCell.swap


def joins_request_in_flight(kind: str) -> Patch:
    """Share answers as "singleflight" does, for the requests whose function for a batch has the name `kind`."""

    def call(self: Combiner, alone: Any, together: Any, argument: Any, **options: Any) -> Any:
        if together.__name__ != kind:
            return _call(self, alone, together, argument, **options)
        in_flight = vars(self).setdefault("in_flight", {})
        key = repr(argument)
        if key in in_flight:
            done, answers = in_flight[key]
            done.wait()
            return answers[0] if answers else alone(argument)
        done, answers = in_flight[key] = Event(), []
        try:
            answers.append(alone(argument))
            return answers[0]
        finally:
            del in_flight[key]
            done.set()

    return Combiner, "call", call


def resends(register: Register, *swap: Any) -> Any:
    with contextlib.suppress(BatchFailed):
        return swap_in_batch(register, *swap)
    return register.swap(*swap)


def never_repeats(step: Callable[..., Any], *args: Any) -> Any:
    return step(*args, batched=True)


def ignores_failure(step: Callable[..., Any], *args: Any) -> None:
    with contextlib.suppress(BatchFailed):
        step(*args, batched=True)


def unconfirmed_join_counts(self: SharedCell, record: Record, expected: Any, **options: Any) -> Any:
    with contextlib.suppress(BatchFailed):
        return _swap(self, record, expected, **options)
    return expected


def repeats_release(self: LeaseTerm, lease: Lease, first: Record) -> None:
    self._release(lease)


def drops_orders(self: LeaseTerm, lease: Lease, first: Record) -> None:
    _settle_release(self, lease, replace(first, orders=lease.record.orders))


def leaves_unsettled(self: Candidate, first: Record, over: Any) -> Any:
    raise BatchFailed("simulated")


def attempts_again(self: Candidate, *args: Any) -> LeaseTerm | None:
    while True:
        with contextlib.suppress(BatchFailed):
            return _attempt(self, *args)


def names_current_version(self: Candidate, first: Record, over: Any) -> Any:
    _found, version = self._cell.read()
    return _settle_takeover(self, first, version or over)


def any_change_is_ours(self: Candidate, first: Record, over: Any) -> Any:
    record, version = _settle_takeover(self, first, over)
    return record, version or self._cell.read()[1]


def notes_when_sent(self: LeaseCell, record: Record, *args: Any, **options: Any) -> Any:
    vars(self)["sent"] = {record.fence: world().current_process().local()}
    return _swap(self, record, *args, **options)


def counts_from_last_send(self: Candidate, lease: Lease, *rest: Any) -> LeaseTerm | None:
    sent = vars(self._cell).get("sent", {}).get(lease.record.fence, lease.sent)
    return _start_term(self, replace(lease, sent=sent), *rest)


def breakage(rule: str, what: str, *patches: Patch) -> Breakage:
    return Breakage(rule, what, patches, CROWD_FAULTS, CrowdWorld, 20.0)


CAUGHT = (
    # This violates the store's contract, but gives no second leader, because a swap names the version that was read.
    breakage("15", "a read joins one in flight", joins_request_in_flight("_read_together")),
    breakage("15", "`remembers` joins a call in flight", joins_request_in_flight("_remembers_together")),
    breakage("15", "a fingerprint joins a call in flight", joins_request_in_flight("_ask_each_once")),
    breakage("15", "the swap of a failed batch is resent", (election.cell, "swap_in_batch", resends)),
    breakage("15", "`proclaim` ignores a failed batch", (election.term, "repeat_if_batch_fails", ignores_failure)),
    breakage(
        "15",
        "a reader has no second try",
        (election.locks.candidates, "repeat_if_batch_fails", never_repeats),
    ),
    breakage("15", "a reader counts a join whose batch has failed", (SharedCell, "swap", unconfirmed_join_counts)),
    breakage("16", "a release is simply repeated", (LeaseTerm, "_settle_release", repeats_release)),
    breakage("16", "a release has no second try", (LeaseTerm, "_settle_release", lambda *_: None)),
    breakage("16", "a second release drops the term's orders", (LeaseTerm, "_settle_release", drops_orders)),
    breakage(
        "17",
        "a takeover plans again",
        (Candidate, "_settle_takeover", leaves_unsettled),
        (Candidate, "attempt", attempts_again),
    ),
    breakage("17", "a second takeover names another version", (Candidate, "_settle_takeover", names_current_version)),
    breakage("17", "any new record counts as the first takeover", (Candidate, "_settle_takeover", any_change_is_ours)),
    breakage(
        "17",
        "a takeover counts from its second send",
        (LeaseCell, "swap", notes_when_sent),
        (Candidate, "_start_term", counts_from_last_send),
    ),
)
NEVER_CAUGHT = (
    # Not needed for safety: only one of the two tries can land, so their key is in the cell at most once. The rule is
    # kept so that "every write has a unique key" needs no exception.
    breakage("17", "a second try reuses its `seq`", (LeaseCell, "with_next_seq", lambda _self, record: record)),
)
