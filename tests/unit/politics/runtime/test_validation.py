"""Mistakes that would lose a worker's work are named, with what to do, when the worker is made or started."""

import asyncio
import functools
import inspect
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_type_hints

import pytest

from discovery import TupleSpace
from politics import BadPolicy, Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker
from politics.jobs import Jobs
from politics.runtime.validation import METHODS
from politics.sharding.shard_worker import ShardOptions
from politics.testing import WorkerClock
from politics.worker.token_worker import WorkerOptions
from tests.support.logs import logs_warning
from tests.support.waiting import until

if TYPE_CHECKING or sys.version_info < (3, 14):  # which evaluate annotations at once
    from decimal import Decimal as Customer

OPTIONS: dict[str, Any] = {"group": "mistaken", "store": "memory://mistaken", "announce": False}


async def coroutine(term: Term) -> None:
    """Work that is awaited."""


def generator(term: Term) -> Iterator[int]:
    """Work that is iterated."""
    yield 1


async def async_generator(term: Term) -> AsyncIterator[int]:
    """Work that is both."""
    yield 1


class Callee:
    """An object whose call is a generator."""

    def __call__(self, term: Term) -> Iterator[int]:
        """Work that is iterated."""
        yield 1


@pytest.mark.parametrize(
    ("work", "what"),
    [
        (Callee(), "a generator"),
        (generator, "a generator"),
        (functools.partial(generator), "a generator"),
        (async_generator, "an async generator"),
    ],
)
@pytest.mark.parametrize("way", ["argument", "method"])
def test_work_that_a_call_would_not_run_is_refused(work: Any, what: str, way: str) -> None:
    """Whether it is passed or overridden; nothing has started."""
    kind = type("Mailer", (TokenWorker,), {"perform": staticmethod(work)}) if way == "method" else TokenWorker
    worker = kind(**OPTIONS)
    with pytest.raises(BadPolicy, match=rf"(perform|the work) of \w+ is {what}, and a call would run none of it"):
        worker.start(None if way == "method" else work)
    assert not worker.running


@pytest.mark.parametrize(
    ("kind", "options", "arguments"),
    [
        (TokenWorker, {}, "term"),
        (ShardWorker, {"shards": 2}, "shard, term"),
        (StaticQueueWorker, {"buckets": 2}, "bucket, term"),
    ],
)
def test_work_that_takes_other_arguments_is_refused(kind: Any, options: dict[str, int], arguments: str) -> None:
    """It would fail each time, and a nightly job for the first time at night."""
    worker = type("Mailer", (kind,), {"perform": lambda self: None})(**OPTIONS, **options)
    with pytest.raises(BadPolicy, match=rf"Mailer calls its work as perform\({arguments}\): too many"):
        worker.start()


@pytest.mark.parametrize("method", [method for method in METHODS if method != "perform"])
def test_only_perform_may_be_async(method: str) -> None:
    """An async `eligible`, say, would always be true, and nobody would await an async `on_lost`."""
    worker = type("Mailer", (TokenWorker,), {"perform": lambda self, term: None, method: staticmethod(coroutine)})
    with pytest.raises(BadPolicy, match=f"{method} of Mailer is an async function, and nobody awaits it"):
        worker(**OPTIONS).process()


def test_work_that_returns_what_nobody_runs_ends_the_worker(caplog: pytest.LogCaptureFixture) -> None:
    """A lambda does not show that its result is a generator, so this is found at the first slot: it is not done."""
    events: list[str] = []
    worker = TokenWorker(**OPTIONS, on_event=lambda event: events.append(str(event.kind)))
    with pytest.raises(BadPolicy, match="returned a generator"):
        worker.process(lambda term: generator(term))
    assert "slot_started" in events
    assert "slot_done" not in events
    assert caplog.text.count("returned a") == 1


MISSPELT = [
    ({"lease_tll": 30}, r"Mailer.lease_tll is no setting of a TokenWorker: did you mean lease_ttl\?"),
    ({"iteration_lenght": 3600}, "did you mean iteration_length"),
    ({"Sticky": True}, "did you mean sticky"),
    ({"server": "smtp.example.org"}, "did you mean servers"),
    ({"services": ["mail", "print"]}, "did you mean servers"),
    ({"scheduler": "nightly"}, "did you mean schedule"),
    ({"preform": lambda self, term: None}, "Mailer.preform is no method of a TokenWorker: did you mean perform"),
    ({"on_elect": lambda self, term: None}, "did you mean on_elected"),
]


@pytest.mark.parametrize(("attributes", "sentence"), MISSPELT)
def test_a_misspelt_attribute_is_named(attributes: dict[str, Any], sentence: str, caplog: Any) -> None:
    """Also one that a class inherits. A warning does, since it may be something of the program's own."""
    parent = type("Parent", (TokenWorker,), attributes)
    for bases in ((TokenWorker,), (parent,)):
        kind = type("Mailer", bases, attributes if bases == (TokenWorker,) else {})
        with logs_warning(caplog, sentence):
            kind(**OPTIONS)


@pytest.mark.parametrize("attributes", [attributes for attributes, _ in MISSPELT], ids=lambda each: next(iter(each)))
def test_a_misspelt_attribute_is_refused_beside_a_schedule(attributes: dict[str, Any]) -> None:
    """No worker that has one is older than this rule."""
    with pytest.raises(BadPolicy, match="did you mean"):
        type("Mailer", (TokenWorker,), attributes)(**OPTIONS, schedule="@daily")


@pytest.mark.parametrize(
    "attributes",
    [{"server": ["10.0.0.5"]}, {"server": ("a:11211", "b:11211")}, {"stores": "memcached://a"}, {"shedule": "@daily"}],
    ids=str,
)
def test_a_misspelt_store_or_schedule_is_refused(attributes: dict[str, Any], caplog: Any) -> None:
    """Each machine would have a leader of its own, or work at other times. A store may be misspelt if one is named."""
    kind = type("Mailer", (TokenWorker,), attributes)
    with pytest.raises(BadPolicy, match="did you mean"):
        kind(group="mistaken", announce=False)
    if "shedule" not in attributes:
        with logs_warning(caplog, "did you mean"):
            kind(**OPTIONS)


@pytest.mark.parametrize(
    "wrong", [{"lease_tll": 30}, {"preform": lambda self, term: None}], ids=lambda wrong: next(iter(wrong))
)
def test_a_misspelt_attribute_is_named_although_a_parent_has_the_right_one(wrong: dict[str, Any], caplog: Any) -> None:
    """It would be ignored, and the parent's would be used. A parent's own is fine where a child sets the right one."""
    right = {"lease_ttl": 5.0, "perform": lambda self, term: None}
    with logs_warning(caplog, "did you mean"):
        type("Child", (type("Parent", (TokenWorker,), right),), wrong)(**OPTIONS)
    assert type("Child", (type("Parent", (TokenWorker,), wrong),), right)(**OPTIONS).lease_ttl == 5.0


def test_attributes_of_your_own_are_in_nobodys_way() -> None:
    """One that is like no setting, or begins with an underscore, or is there beside the setting that it is like."""

    class Mailer(TokenWorker):
        group, groups = "mailer", ["mailer", "printer"]
        host, batch, _lease_tll = "10.0.0.5", 100, 30
        _base, _rules, _agenda, _announcer = "/srv/mail", ["no attachments"], "today", "Alice"

        def deliver(self) -> None:
            """Something else."""

        def perform(self, term: Term) -> None:
            self.stop()

    worker = Mailer(store="memory://", announce=False)
    assert worker.lease_ttl == 10.0
    worker.process()


def test_a_stop_of_your_own_may_be_any_function() -> None:
    """Some that are written in C do not say what they take."""

    class Bids(TokenWorker):
        stop = max  # type: ignore[assignment]

        def perform(self, term: Term) -> None:
            raise SystemExit(3)

    with pytest.raises(SystemExit):
        Bids(**OPTIONS).process()


@pytest.mark.parametrize("switch", ["sticky", "announce"])
def test_a_switch_may_be_a_number_or_a_text(switch: str, caplog: Any) -> None:
    """Or a text from the environment. It counts as in an `if`, with a warning; a text that says no is refused."""
    for given, meant in ((0, False), (1, True), ("", False), ("1", True), ("yes", True)):
        with logs_warning(caplog, f"{switch} .* {meant}"):
            assert getattr(TokenWorker(**OPTIONS | {switch: given}), switch) is meant
    for wrong in ("no", "0", "False"):
        with pytest.raises(BadPolicy, match=f"{switch} must be True or False"):
            TokenWorker(**OPTIONS | {switch: wrong})


def test_annotations_may_name_what_is_imported_for_type_checkers_only(tmp_path: Path, caplog: Any) -> None:
    """Nothing of ours evaluates them."""

    class Mailer(TokenWorker):
        customer: Customer | None = None
        lease_tll: Customer | None = None

    class Analyzer(StaticQueueWorker):
        def perform(self, bucket: int, term: Term) -> Customer | None:
            self.stop()

    class Renewer:
        def renew(self, customer: Customer) -> int:
            return 60

    def bill(customer: Customer) -> None: ...

    with logs_warning(caplog, "did you mean lease_ttl"):
        Mailer(**OPTIONS)
    Analyzer(buckets=1, group="analyzer", store="memory://analyzer", lease_ttl=0.2, announce=False).process()
    Scheduler("shop").every(60)(bill)
    Jobs(f"sqlite:///{tmp_path}/jobs.db").task(bill)
    assert TupleSpace().write(("ann",), Renewer()).alive


class Forgetful(TokenWorker):
    """Does not make itself a worker."""

    def __init__(self) -> None:
        self.group = "forgetful"

    def perform(self, term: Term) -> None:
        """Nothing."""


def test_a_forgotten_constructor_is_named() -> None:
    """At the start; what can be asked before is answered."""
    worker = Forgetful()
    assert not worker.running
    assert worker.peers() == ()
    worker.stop()
    for start in (worker.start, worker.process):
        with pytest.raises(BadPolicy, match=r"Forgetful.__init__ must call super\(\).__init__\(\)"):
            start()


def test_a_worker_of_the_earlier_class_is_named(caplog: pytest.LogCaptureFixture) -> None:
    """Whoever runs a cell of a notebook again would not see why the old code goes on."""

    def run_cell(group: str = "cell") -> TokenWorker:
        class Cell(TokenWorker):
            store, announce, perform = "memory://", False, lambda self, term: None

        return Cell(group=group)

    with run_cell() as first:
        first.stop()
        with run_cell(), run_cell("another"):
            assert "the earlier Cell" not in caplog.text
            with run_cell():
                assert "cell: the earlier Cell still runs beside this one: call stop()" in caplog.text


def test_process_does_not_freeze_an_event_loop() -> None:
    """In a coroutine it says at once what to do instead, and that works."""
    worked: list[Term] = []
    worker = TokenWorker(**OPTIONS, lease_ttl=0.5)

    async def main() -> None:
        with pytest.raises(RuntimeError, match=r"asyncio\.to_thread"):
            worker.process(worked.append)
        ended = asyncio.create_task(asyncio.to_thread(worker.process, worked.append))
        await asyncio.to_thread(until, lambda: worked, "the work")
        worker.stop()
        await ended

    asyncio.run(main(), debug=False)
    assert not worker.running


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ({"on_error": "again"}, "on_error must be 'done' or 'retry', not 'again'"),
        ({"on_error": "retry", "on_failover": "skip"}, "on_error='retry' runs a slot again, and on_failover='skip'"),
    ],
)
def test_what_cannot_be_wanted_together_is_refused(options: dict[str, Any], sentence: str) -> None:
    """And what does not exist is."""
    with pytest.raises(BadPolicy, match=sentence):
        TokenWorker(**OPTIONS | options)


@pytest.mark.parametrize(
    "switch", [name for name, hint in WorkerOptions.__annotations__.items() if hint == bool | None]
)
def test_a_text_is_refused_for_a_switch(switch: str) -> None:
    """Python counts "no" as true. `GroupWorker.__init__` has the list of the switches that it checks."""
    with pytest.raises(BadPolicy, match=f"{switch} must be True or False, not 'no'"):
        TokenWorker(**OPTIONS | {switch: "no"})


@pytest.mark.parametrize(("kind", "options"), [(TokenWorker, WorkerOptions), (ShardWorker, ShardOptions)])
def test_each_option_is_a_setting_of_the_class(kind: type, options: type) -> None:
    """It has the same type there, a default, and a text in the docstring."""
    settings = {name: hint for part in kind.__mro__ for name, hint in inspect.get_annotations(part).items()}
    for name, hint in get_type_hints(options).items():
        if name != "on_event":
            assert name in settings, f"declare {name} in the class too, with its default"
            assert hint == settings[name] | None
        assert hasattr(kind, name), f"give {name} a default in the class"
        assert f"\n    {name}: " in str(inspect.getdoc(kind)), f"say what {name} means in the class's docstring"


def test_a_program_whose_group_another_program_has_is_told(
    fake_clock: WorkerClock, caplog: pytest.LogCaptureFixture
) -> None:
    """One works in slots, the other by a schedule, which never gets a turn. Nobody would know why."""
    for settings in ({"iteration_length": 60}, {"schedule": "* * * * *"}):
        TokenWorker(group="report", **settings).start(lambda _term: None)  # type: ignore[arg-type]
    fake_clock.advance(600)
    (warning,) = (record.getMessage() for record in caplog.records if record.levelname == "WARNING")
    assert "works in slots, and this worker by a schedule. During an upgrade this is normal" in warning
