"""A misspelled setting is rejected, and an application's own attribute with a similar name is not."""

from datetime import timedelta
from zoneinfo import ZoneInfo

import pytest

from politics import BadPolicy, Retry, Scheduler, ShardWorker, StaticQueueWorker, TokenWorker

REQUIRED = {TokenWorker: {}, StaticQueueWorker: {"buckets": 1}, ShardWorker: {"shards": 1}}


def make(attributes, base=TokenWorker, **options):
    return type("Mailer", (base,), attributes)(group="mailer", **options)


def hook(self, term):
    pass


@pytest.mark.parametrize(
    ("name", "value", "intended"),
    [
        ("lease_tll", 30, "lease_ttl"),
        ("lease_ttl_", "30s", "lease_ttl"),
        ("iteration_lenght", timedelta(days=1), "iteration_length"),
        ("itteration_lenght", 60, "iteration_length"),
        ("iteration_len", 60, "iteration_length"),
        ("timeLimit", "5m", "time_limit"),
        ("TIME_LIMIT", 300, "time_limit"),
        ("Sticky", True, "sticky"),
        ("isolate_run", True, "isolate_runs"),
        ("time_zone", ZoneInfo("Asia/Tokyo"), "timezone"),
        ("catchup", "all", "catch_up"),
        ("on_fail_over", "skip", "on_failover"),
        ("on_errors", Retry(), "on_error"),
        ("shedule", "@daily", "schedule"),
        ("scheduler", "0 3 * * *", "schedule"),
        ("schedules", ["0 3 * * *", "@start"], "schedule"),
        ("stroe", "redis://localhost", "store"),
        ("server", ["192.0.2.5"], "servers"),
        ("server", "cache.example.com:11211", "servers"),
        ("preform", hook, "perform"),
        ("on_elect", hook, "on_elected"),
    ],
)
def test_misspelling_is_rejected_on_the_class_and_on_a_parent(name, value, intended):
    for attributes, base in (({name: value}, TokenWorker), ({}, type("Parent", (TokenWorker,), {name: value}))):
        with pytest.raises(BadPolicy, match=rf"Mailer\.{name} .* did you mean {intended}\?"):
            make(attributes, base)


def test_other_kinds_of_worker_reject_it_too():
    with pytest.raises(BadPolicy, match="on_assigned"):
        make({"on_asigned": hook}, ShardWorker, shards=1)
    with pytest.raises(BadPolicy, match="leader_works"):
        make({"leader_work": False}, StaticQueueWorker, buckets=1)
    with pytest.raises(BadPolicy, match="timezone"):
        type("Shop", (Scheduler,), {"time_zone": "Asia/Tokyo"})("shop")


@pytest.mark.parametrize("base", REQUIRED)
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("scheduler", "nightly"),
        ("scheduler", object()),
        ("score", 5),
        ("score", "high"),
        ("stores", ["Berlin", "Paris"]),
        ("stores", "s3://invoices"),
        ("server", "smtp.example.com:587"),
        ("services", ["db:5432"]),
        ("order_priority", 5),
        ("flush_on_stop", True),
        ("last_failover", False),
        ("isolate_rows", True),
        ("time_limits", {"bill": 60}),
        ("on_post", hook),
        ("cron", "enabled"),
    ],
)
def test_own_attribute_is_accepted(fake_clock, base, name, value):
    with make({name: value, "perform": lambda *_: None}, base, **REQUIRED[base]) as worker:
        assert worker.running


def test_instance_attributes_are_the_applications_own():
    class Mailer(TokenWorker):
        def __init__(self):
            self.lease_tll = 30
            super().__init__(group="mailer")
            self.cron = "@daily"

    assert Mailer().policy.ttl == 10


@pytest.mark.parametrize(
    ("wrong", "right"),
    [
        ({"lease_tll": 30}, {"lease_ttl": 5}),
        ({"cron": "@daily"}, {"schedule": "@hourly"}),
        ({"server": ["192.0.2.5"]}, {"store": "memory://"}),
    ],
)
def test_correct_name_excuses_a_near_miss_unless_only_a_parent_has_it(wrong, right):
    make(wrong | right)
    make(wrong, **right)
    make(right, type("Parent", (TokenWorker,), wrong))
    with pytest.raises(BadPolicy, match=next(iter(wrong))):
        make(wrong, type("Parent", (TokenWorker,), right))


@pytest.mark.parametrize("base", REQUIRED)
@pytest.mark.parametrize("value", ["0 3 * * *", ["@daily"]], ids=str)
def test_cron_expression_named_cron_is_rejected(base, value):
    with pytest.raises(BadPolicy, match=r"Mailer\.cron .* schedule"):
        make({"cron": value, "iteration_length": 60}, base, **REQUIRED[base])
