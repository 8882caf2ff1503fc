"""Model-based tests: `TupleSpace` and `SpaceState` against a naive list-based implementation."""

from dataclasses import dataclass, field
from itertools import count
from math import inf
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, invariant, rule

from discovery import TupleSpace
from discovery.errors import RequestCanceled, RequestExpired
from discovery.tuples import TupleEvent
from discovery.tuples.state import Batch, EventListener, Item, SpaceState, Waiter
from discovery.tuples.template import Template, freeze, thaw
from tests.support.clock import ManualClock

pytestmark = pytest.mark.slow

NAMES = ("a",)
VALUES = (1, True, [1])  # few values, so matches are frequent


def matches(template: Any, fields: Any) -> bool:
    """Reference matching, for the patterns used here."""
    if type(template) is not type(fields) or len(template) != len(fields):
        return False
    if isinstance(fields, dict):
        return template.keys() == fields.keys() and all(fits(template[key], fields[key]) for key in fields)
    return all(map(fits, template, fields, strict=True))


def fits(wanted: Any, value: Any) -> bool:
    if wanted is None:
        return True
    if wanted is int:
        return type(value) is int
    return type(wanted) is type(value) and bool(wanted == value)


@dataclass
class ModelObject:
    """A tuple, request or stream in the model, paired with its real counterpart."""

    real: Any
    fields: Any
    due: float
    stamp: int  # breaks ties between equal deadlines: first set, first due
    kind: str
    state: str
    got: "ModelObject | None" = None
    batch: "list[ModelObject]" = field(default_factory=list)
    events: list[tuple[str, Any]] = field(default_factory=list)


class Model:
    """The reference implementation."""

    def __init__(self) -> None:
        self.now = 0.0
        self.stamps = count()
        self.tuples: list[ModelObject] = []
        self.requests: list[ModelObject] = []
        self.streams: list[ModelObject] = []

    def add(
        self, objects: list[ModelObject], real: Any, fields: Any, seconds: float | None, kind: str, state: str
    ) -> ModelObject:
        due = inf if seconds is None else self.now + seconds
        objects.append(ModelObject(real, fields, due, next(self.stamps), kind, state))
        return objects[-1]

    def settle(self) -> None:
        """Expire everything that is due, in deadline order."""
        live = [
            modeled for modeled in self.tuples + self.requests + self.streams if modeled.state in ("there", "waiting")
        ]
        for modeled in sorted((t for t in live if t.due <= self.now), key=lambda t: (t.due, t.stamp)):
            self.end(modeled)

    def end(self, modeled: ModelObject) -> None:
        modeled.state = "gone"
        if modeled in self.tuples:
            self.emit("delete", modeled.fields)
        elif modeled in self.streams:
            modeled.events.append(("close", None))

    def emit(self, kind: str, fields: Any) -> None:
        for stream in self.streams:
            if stream.state == "there" and stream.kind in (kind, "all") and matches(stream.fields, fields):
                stream.events.append((kind, fields))

    def visible(self, template: Any) -> list[ModelObject]:
        return [t for t in self.tuples if t.state == "there" and t.due > self.now and matches(template, t.fields)]

    def serve(self) -> None:
        """Serve readers and then takers, each in arrival order."""
        for kind in ("read", "take"):
            for request in self.requests:
                if request.state == "waiting" and request.kind == kind and (found := self.visible(request.fields)):
                    request.got = found[0]
                    request.state = "done" if kind == "read" else "held"
                    if kind == "take":
                        found[0].state = "held"


class BareSpace:
    """A minimal adapter that gives `SpaceState` the interface of `TupleSpace`."""

    def __init__(self, now: Any) -> None:
        self._now = now
        self._state: SpaceState[BareRequest, BareStream] = SpaceState()

    @property
    def state(self) -> "SpaceState[BareRequest, BareStream]":
        """The settled state, with its events delivered."""
        self._state.settle(self._now())
        for stream, event in self._state.events:
            stream.events.append(event)
        self._state.events.clear()
        return self._state

    def write(self, fields: Any, seconds: float | None) -> "BareEntry":
        entry = BareEntry(self, freeze(fields))
        self.state.write(entry, forever(seconds), None, self._now())
        return entry

    def request(self, template: Any, seconds: float | None, takes: bool) -> "BareRequest":
        request = BareRequest(self, Template(template), takes)
        self.state.submit(request, forever(seconds), self._now())
        return request

    def reading(self, template: Any, seconds: float | None) -> "BareRequest":
        return self.request(template, seconds, False)

    def taking(self, template: Any, seconds: float | None) -> "BareRequest":
        return self.request(template, seconds, True)

    def taking_all(self, template: Any, limit: int | None) -> "BareBatch":
        batch = BareBatch(self)
        self.state.hold_all(batch, Template(template), limit, self._now())
        return batch

    def read(self, template: Any, seconds: float) -> Any:
        return self.reading(template, seconds).result()

    def take(self, template: Any, seconds: float) -> Any:
        request = self.taking(template, seconds)
        answer = request.result()
        request.confirm()
        return answer

    def read_all(self, template: Any) -> list[Any]:
        return [thaw(item.stored) for item in self.state.find_all(Template(template), self._now())]

    def notify(self, kind: Any, template: Any, seconds: float | None) -> "BareStream":
        stream = BareStream(self, kind, Template(template))
        self.state.listen(stream, forever(seconds), self._now())
        return stream

    def sweep(self) -> None:
        assert not self.state.due_renewals

    def __len__(self) -> int:
        return len(self.state.items)


class BareEntry(Item):
    def __init__(self, space: BareSpace, stored: Any) -> None:
        super().__init__(stored)
        self.space = space

    @property
    def alive(self) -> bool:
        return self.listed and self.expires > self.space._now()

    def renew(self, seconds: float | None) -> bool:
        return self.space.state.renew(self, forever(seconds), None, self.space._now())

    def cancel(self) -> bool:
        return self.space.state.withdraw(self, self.space._now())


class BareRequest(Waiter):
    def __init__(self, space: BareSpace, template: Template, takes: bool) -> None:
        super().__init__(template, takes)
        self.space = space

    def cancel(self) -> bool:
        return self.space.state.cancel(self, self.space._now())

    def confirm(self) -> None:
        self.space.state.confirm(self)

    def result(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.answer


class BareBatch(Batch):
    def __init__(self, space: BareSpace) -> None:
        super().__init__()
        self.space = space

    def cancel(self) -> bool:
        return self.space.state.cancel_all(self, self.space._now())

    def confirm(self) -> None:
        self.space.state.confirm_all(self)

    def result(self) -> list[Any]:
        return [thaw(item.stored) for item in self.items]


class BareStream(EventListener):
    def __init__(self, space: BareSpace, kind: Any, template: Template) -> None:
        super().__init__(kind, template)
        self.space = space
        self.events: list[TupleEvent] = []

    def cancel(self) -> bool:
        return self.space.state.leave(self)

    def get(self, timeout: float) -> TupleEvent:
        assert self.space.state.events == []
        if not self.events:
            raise RequestExpired
        return self.events.pop(0)


def forever(seconds: float | None) -> float:
    return inf if seconds is None else seconds


def values(*more: Any) -> st.SearchStrategy[Any]:
    return st.sampled_from(VALUES + more)


def shapes(*more: Any) -> st.SearchStrategy[Any]:
    """Generate tuples, or templates if `more` adds None and types."""
    names = st.sampled_from(NAMES + more[:1])
    return st.one_of(
        st.tuples(names, values(*more)),
        st.fixed_dictionaries({"name": names, "value": values(*more)}),
    )


written = shapes()
templates = shapes(None, int)
seconds = st.sampled_from([None, 0, 1, 2, 3])


class SpaceMachine(RuleBasedStateMachine):
    """Applies every operation to both the space and the model."""

    kind: Any = staticmethod(lambda clock: TupleSpace(clock, background=False))

    tuples: Bundle[ModelObject] = Bundle("tuples")
    requests: Bundle[ModelObject] = Bundle("requests")
    batches: Bundle[ModelObject] = Bundle("batches")
    streams: Bundle[ModelObject] = Bundle("streams")

    def __init__(self) -> None:
        super().__init__()
        self.clock = ManualClock()
        self.space = self.kind(self.clock)
        self.model = Model()

    @rule(target=tuples, fields=written, expires=seconds)
    def write(self, fields: Any, expires: float | None) -> ModelObject:
        entry = self.space.write(fields, expires)
        modeled = self.model.add(self.model.tuples, entry, fields, expires, "tuple", "there")
        self.model.emit("write", fields)
        self.model.serve()
        return modeled

    @rule(template=templates, takes=st.booleans())
    def request_without_waiting(self, template: Any, takes: bool) -> None:
        found = self.model.visible(template)
        try:
            got = self.space.take(template, 0) if takes else self.space.read(template, 0)
        except RequestExpired:
            assert not found
            return
        assert got == found[0].fields
        if takes:
            found[0].state = "gone"
            self.model.emit("take", got)

    @rule(target=requests, template=templates, timeout=seconds, takes=st.booleans())
    def submit(self, template: Any, timeout: float | None, takes: bool) -> ModelObject:
        request = self.space.taking(template, timeout) if takes else self.space.reading(template, timeout)
        kind = "take" if takes else "read"
        modeled = self.model.add(self.model.requests, request, template, timeout, kind, "waiting")
        self.model.serve()
        return modeled

    @rule(modeled=requests)
    def cancel_request(self, modeled: ModelObject) -> None:
        assert modeled.real.cancel() is (modeled.state in ("waiting", "held"))
        if modeled.state == "held" and modeled.got is not None:
            modeled.got.state, modeled.got.stamp = "there", next(self.model.stamps)
        if modeled.state in ("waiting", "held"):
            modeled.state = "gone"
        self.model.serve()

    @rule(modeled=requests)
    def confirm(self, modeled: ModelObject) -> None:
        if modeled.state == "held" and modeled.got is not None:
            modeled.real.confirm()
            modeled.state, modeled.got.state = "done", "gone"
            self.model.emit("take", modeled.got.fields)

    @rule(target=batches, template=templates, limit=st.sampled_from([None, 0, 1, 2]))
    def hold_all(self, template: Any, limit: int | None) -> ModelObject:
        real = self.space.taking_all(template, limit)
        modeled = self.model.add([], real, template, None, "batch", "held")
        modeled.batch = self.model.visible(template)[:limit]
        for member in modeled.batch:
            member.state = "held"
        assert real.result() == [member.fields for member in modeled.batch]
        return modeled

    @rule(modeled=batches)
    def cancel_batch(self, modeled: ModelObject) -> None:
        assert modeled.real.cancel() is (modeled.state == "held")
        for member in modeled.batch if modeled.state == "held" else ():
            member.state, member.stamp = "there", next(self.model.stamps)
        if modeled.state == "held":
            modeled.state = "gone"
        self.model.serve()

    @rule(modeled=batches)
    def confirm_batch(self, modeled: ModelObject) -> None:
        if modeled.state == "held":
            modeled.real.confirm()
            modeled.state = "done"
            for member in modeled.batch:
                member.state = "gone"
                self.model.emit("take", member.fields)

    @rule(modeled=tuples, expires=seconds)
    def renew(self, modeled: ModelObject, expires: float | None) -> None:
        alive = modeled.state != "gone" and modeled.due > self.model.now
        assert modeled.real.renew(expires) is alive
        if alive:
            modeled.due = inf if expires is None else self.model.now + expires
            modeled.stamp = next(self.model.stamps)

    @rule(modeled=tuples)
    def cancel_tuple(self, modeled: ModelObject) -> None:
        assert modeled.real.cancel() is (modeled.state == "there")
        if modeled.state == "held":
            modeled.due = self.model.now
        elif modeled.state == "there":
            self.model.end(modeled)

    @rule(target=streams, kind=st.sampled_from(["write", "take", "delete", "all"]), template=templates, expires=seconds)
    def listen(self, kind: Any, template: Any, expires: float | None) -> ModelObject:
        stream = self.space.notify(None if kind == "all" else kind, template, expires)
        return self.model.add(self.model.streams, stream, template, expires, kind, "there")

    @rule(modeled=streams)
    def cancel_stream(self, modeled: ModelObject) -> None:
        assert modeled.real.cancel() is (modeled.state == "there")
        if modeled.state == "there":
            self.model.end(modeled)

    @rule(seconds=st.sampled_from([0.5, 1, 2]))
    def advance(self, seconds: float) -> None:
        self.clock.advance(seconds)
        self.model.now += seconds

    @invariant()
    def both_agree(self) -> None:
        self.space.sweep()
        self.model.settle()
        for template in ((None, None), {"name": None, "value": None}):
            assert self.space.read_all(template) == [modeled.fields for modeled in self.model.visible(template)]
        assert len(self.space) == sum(modeled.state != "gone" for modeled in self.model.tuples)
        for modeled in self.model.tuples:
            assert modeled.real.alive is (modeled.state != "gone" and modeled.due > self.model.now)
        for modeled in self.model.requests:
            assert modeled.real.state == ("failed" if modeled.state == "gone" else modeled.state)
            assert modeled.got is None or modeled.real.answer == modeled.got.fields
        for modeled in self.model.streams:
            while modeled.events:
                assert modeled.real.get(timeout=0)[:2] == modeled.events.pop(0)
            with pytest.raises((RequestExpired, RequestCanceled)):
                modeled.real.get(timeout=0)


class StateMachine(SpaceMachine):
    """The same operations, on the pure state."""

    kind = BareSpace


LONG = settings(stateful_step_count=40, max_examples=settings().max_examples * 3 // 5)

TestSpaceAgainstModel = SpaceMachine.TestCase
TestSpaceAgainstModel.settings = LONG
TestStateAgainstModel = StateMachine.TestCase
TestStateAgainstModel.settings = LONG
