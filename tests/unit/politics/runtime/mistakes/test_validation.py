"""Mistakes in a worker class are reported at construction or start."""

import asyncio
import functools
import inspect
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_type_hints

import pytest

from discovery import TupleSpace
from election import BadStoreURL
from election.values.durations import Duration
from politics import BadPolicy, Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker
from politics.jobs import Jobs
from politics.runtime.mistakes.validation import METHODS
from politics.sharding.shard_worker import ShardOptions
from politics.testing import WorkerClock
from politics.worker.cron.schedule import Zone
from politics.worker.token_worker import WorkerOptions
from tests.support.waiting import until

if TYPE_CHECKING:
    from decimal import Decimal as Customer

OPTIONS: dict[str, Any] = {"group": "mistaken", "store": "memory://mistaken", "announce": False}


async def coroutine(term: Term) -> None:
    pass


def generator(term: Term) -> Iterator[int]:
    yield 1


async def async_generator(term: Term) -> AsyncIterator[int]:
    yield 1


class Callee:
    def __call__(self, term: Term) -> Iterator[int]:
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
def test_generator_job_is_rejected(work: Any, what: str, way: str) -> None:
    kind = type("Mailer", (TokenWorker,), {"perform": staticmethod(work)}) if way == "method" else TokenWorker
    worker = kind(**OPTIONS)
    with pytest.raises(BadPolicy, match=rf"(perform|the job) of \w+ is {what}"):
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
def test_job_with_wrong_arguments_is_rejected(kind: Any, options: dict[str, int], arguments: str) -> None:
    worker = type("Mailer", (kind,), {"perform": lambda self, a, b, c: None})(**OPTIONS, **options)
    with pytest.raises(BadPolicy, match=rf"Mailer .* perform\({arguments}\).*missing"):
        worker.start()


@pytest.mark.parametrize("method", [method for method in METHODS if method != "perform"])
def test_only_perform_may_be_async(method: str) -> None:
    worker = type("Mailer", (TokenWorker,), {"perform": lambda self, term: None, method: staticmethod(coroutine)})
    with pytest.raises(BadPolicy, match=f"{method} of Mailer is an async function"):
        worker(**OPTIONS).process()


def test_job_that_returns_a_generator_stops_the_worker(own_log: pytest.LogCaptureFixture) -> None:
    events: list[str] = []
    worker = TokenWorker(**OPTIONS, on_event=lambda event: events.append(str(event.kind)))
    with pytest.raises(BadPolicy, match="returned a generator"):
        worker.process(lambda term: generator(term))
    assert "slot_started" in events
    assert "slot_done" not in events
    assert own_log.text.count("returned a") == 1


def test_unrelated_attributes_are_accepted() -> None:

    class Mailer(TokenWorker):
        group, groups = "mailer", ["mailer", "printer"]
        host, batch, _lease_tll = "192.0.2.5", 100, 30
        _base, _rules, _agenda, _announcer = "/srv/mail", ["no attachments"], "today", "Alice"

        def deliver(self) -> None:
            pass

        def perform(self, term: Term) -> None:
            self.stop()

    worker = Mailer(store="memory://", announce=False)
    assert worker.lease_ttl == 10.0
    worker.process()


@pytest.mark.parametrize("switch", ["sticky", "announce", "isolate_runs"])
def test_flag_rejects_a_word_that_is_truthy_but_means_no(switch: str) -> None:
    for accepted in (0, 1, "", "1", "yes"):
        TokenWorker(**OPTIONS | {switch: accepted})
    for wrong in ("no", "0", "False"):
        with pytest.raises(BadPolicy, match=f"{switch} must be True or False"):
            TokenWorker(**OPTIONS | {switch: wrong})


@pytest.mark.parametrize(("name", "value"), [("iteration_length", 60), ("lease_ttl", 5), ("sticky", False)])
def test_stray_comma_is_named_as_the_cause(name, value):
    mailer = type("Mailer", (TokenWorker,), {name: (value,)})
    with pytest.raises(BadPolicy, match=f"{name} .* comma"):
        mailer(group="mailer", store="memory://")


def test_schedule_and_servers_may_be_one_element_tuples():
    mailer = type("Mailer", (TokenWorker,), {"schedule": ("0 3 * * *",), "servers": ("localhost:11211",)})
    assert "0 3 * * *" in repr(mailer(group="mailer"))


def test_annotations_are_not_evaluated(tmp_path: Path) -> None:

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

    Mailer(**OPTIONS)
    Analyzer(buckets=1, group="analyzer", store="memory://analyzer", lease_ttl=30, announce=False).process()
    Scheduler("shop").every(60)(bill)
    Jobs(f"sqlite:///{tmp_path}/jobs.db").task(bill)
    assert TupleSpace().write(("ann",), Renewer()).alive


class Forgetful(TokenWorker):
    """Does not call `super().__init__()`."""

    def __init__(self) -> None:
        self.group = "forgetful"

    def perform(self, term: Term) -> None:
        pass


def test_missing_super_init_is_reported_at_start() -> None:
    worker = Forgetful()
    assert not worker.running
    assert worker.peers() == ()
    worker.stop()
    for start in (worker.start, worker.process):
        with pytest.raises(BadPolicy, match=r"Forgetful.__init__ must call super\(\).__init__\(\)"):
            start()


def test_process_is_rejected_inside_an_event_loop() -> None:
    worked: list[Term] = []
    worker = TokenWorker(**OPTIONS, lease_ttl=30)

    async def main() -> None:
        with pytest.raises(RuntimeError, match="async with"):
            worker.process(worked.append)
        ended = asyncio.create_task(asyncio.to_thread(worker.process, worked.append))
        await asyncio.to_thread(until, lambda: worked, "the work")
        worker.stop()
        await ended

    asyncio.run(main(), debug=False)
    assert not worker.running


@pytest.mark.parametrize(
    ("options", "fragment"),
    [
        ({"on_error": "again"}, "on_error must be 'done' or 'retry', not 'again'"),
        ({"on_error": "retry", "on_failover": "skip"}, "on_error='retry'"),
    ],
)
def test_conflicting_policies_are_rejected(options: dict[str, Any], fragment: str) -> None:
    with pytest.raises(BadPolicy, match=fragment):
        TokenWorker(**OPTIONS | options)


FLAGS = [name for name, hint in WorkerOptions.__annotations__.items() if hint == bool | None]


@pytest.mark.parametrize("schedule", [None, "@daily"])
@pytest.mark.parametrize("name", [name for name in WorkerOptions.__annotations__ if name != "on_event"])
def test_every_setting_rejects_nonsense_in_the_constructor(name: str, schedule: str | None) -> None:
    """If this fails for a new setting, validate it in `WorkerSettings`.

    `on_event` is left out because a worker runs whatever is wrong with that hook, and only logs the error.
    """
    options: dict[str, Any] = {"group": "mistaken", "schedule": schedule}
    TokenWorker(**options)
    nonsense = "no" if name in FLAGS else object()  # some flags take any other object for its truth value
    error = {"store": BadStoreURL, "servers": TypeError}.get(name, BadPolicy)
    with pytest.raises(error):
        TokenWorker(**options | {name: nonsense})


@pytest.mark.parametrize("switch", FLAGS)
def test_negative_string_is_rejected_as_a_flag(switch: str) -> None:
    with pytest.raises(BadPolicy, match=f"{switch} must be True or False, not 'no'"):
        TokenWorker(**OPTIONS | {switch: "no"})


@pytest.mark.parametrize(("kind", "options"), [(TokenWorker, WorkerOptions), (ShardWorker, ShardOptions)])
def test_each_option_is_a_documented_class_attribute(kind: type, options: type) -> None:
    settings = {name: hint for part in kind.__mro__ for name, hint in inspect.get_annotations(part).items()}
    settings |= {"iteration_length": Duration, "timezone": Zone}  # declared as `Any`, for released programs
    for name, hint in get_type_hints(options).items():
        assert f"\n    {name}: " in str(inspect.getdoc(kind)), f"say what {name} means in the class's docstring"
        if name != "on_event":
            assert name in settings, f"declare {name} in the class too, with its default"
            assert hint == settings[name] | None
        assert hasattr(kind, name), f"give {name} a default in the class"


def test_mixing_slots_and_a_schedule_in_one_group_is_logged(
    fake_clock: WorkerClock, own_log: pytest.LogCaptureFixture
) -> None:
    for settings in ({"iteration_length": 60}, {"schedule": "* * * * *"}):
        TokenWorker(group="report", **settings).start(lambda _term: None)  # type: ignore[arg-type]
    fake_clock.advance(600)
    (warning,) = (record.getMessage() for record in own_log.records if record.levelname == "WARNING")
    assert "uses iteration_length, but this worker uses a schedule" in warning


def test_signature_gives_each_option_its_type_and_none_as_its_default():
    parameters = inspect.signature(TokenWorker).parameters
    assert parameters["sticky"].annotation == bool | None
    assert all(each.annotation is not each.empty and each.default is None for each in parameters.values())
