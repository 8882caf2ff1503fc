"""`Scheduler.manual`, and the mistakes that `each` and its neighbors reject. `each/` tests running entries."""

import pickle

import pytest

from politics import BadPolicy, Group, Scheduler, Term


def no_rows():
    return {}


def report(key):
    pass


def test_manual_job_runs_once_for_each_trigger_and_never_by_itself(two_workers, fake_clock):
    jobs = Scheduler("shop")
    runs = []

    @jobs.manual
    def rebuild():
        runs.append("rebuild")

    @jobs.manual(name="export", time_limit=5)
    def write_file(term):
        runs.append(term.name)

    two_workers(jobs)
    fake_clock.fast_forward("400d")
    assert not runs
    for name in ("rebuild", "export", "rebuild"):
        Group(f"shop/{name}").trigger()
        fake_clock.advance(3)
    assert runs == ["rebuild", "shop/export", "rebuild"]


def term_first(term, key):
    pass


def annotated_term_first(run: Term, key):
    pass


@pytest.mark.parametrize("job", [term_first, annotated_term_first, lambda term: None, no_rows, lambda a, b, c: None])
def test_function_of_an_each_must_take_the_key_first(job):
    with pytest.raises(BadPolicy, match="key"):
        Scheduler("shop").each(no_rows, name="report")(job)


@pytest.mark.parametrize("source", [{7: 60}, report], ids=["rows", "no parentheses"])
def test_source_must_be_a_function_without_arguments(source):
    with pytest.raises(BadPolicy, match="function without arguments"):
        Scheduler("shop").each(source)


@pytest.mark.parametrize("options", [{"refresh": 0}, {"timezone": "Mars"}, {"catch_up": "no"}, {"on_overrun": "run"}])
def test_invalid_option_of_an_each_is_rejected_at_once(options):
    with pytest.raises(BadPolicy):
        Scheduler("shop").each(no_rows, **options)


@pytest.mark.parametrize("name", ["report", "report/7", "report/_source"])
@pytest.mark.parametrize("each_is_first", [True, False])
def test_job_cannot_be_named_like_an_each_or_its_entries(name, each_is_first):
    jobs = Scheduler("shop")
    steps = [lambda: jobs.every(60, name=name)(no_rows), lambda: jobs.each(no_rows)(report)]
    if each_is_first:
        steps.reverse()
    steps[0]()
    with pytest.raises(BadPolicy, match="name="):
        steps[1]()
    assert len(jobs.jobs) == 1


def test_attempts_to_change_the_jobs_point_to_each(fake_clock, fake_store):
    jobs = Scheduler("shop")
    jobs.manual(no_rows)
    with pytest.raises(AttributeError, match="each"):
        jobs.add_job(report)
    with pytest.raises(BadPolicy, match="each"):
        jobs.cron(no_rows)
    with jobs, pytest.raises(RuntimeError, match="each"):
        jobs.every(60)


def test_scheduler_with_an_each_can_be_pickled():
    jobs = Scheduler("shop")
    jobs.each(no_rows)(report)
    assert list(pickle.loads(pickle.dumps(jobs)).jobs) == ["shop/report/_source"]
