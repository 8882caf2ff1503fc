"""Which jobs of a named scheduler the check keeps reporting, also if a group or its record has the same name."""

import contextlib
import time
import uuid
from unittest.mock import Mock

import pytest

from election import look, open_register
from election.cell import LeaseCell
from election.clock import SystemClock
from election.record import Record, State
from politics.ops.control import retire
from politics.ops.status.health_check import Status, check_problems, check_recent_runs
from politics.ops.status.polling.groups import GroupPoller
from politics.peers.obstacles import Obstacles
from politics.peers.peer import SchedulerPeer
from politics.peers.timing import job_set_of
from politics.sharding.balance import Owner
from politics.worker.cron.job_list import JobListWriter
from politics.worker.cron.state import FAILED, RAN, RUNNING, Tick
from politics.worker.record.failures import Failures
from tests.support.commands import politics

HOUR = 3600
DAY = 24 * HOUR


class Shop:
    """A store with the records of the scheduler `shop`, and the processes that an observer discovers."""

    def __init__(self, url, register):
        self.url = url
        self.register = register
        self.processes = []

    def write(self, name, note, *, ago=0, state=State.HELD, ttl=HOUR):
        at = round((time.time() - ago) * 1000)
        record = Record(at, "a", 1, ttl * 1000, state, "web1", 7, at, note=note)
        assert self.register.swap(name, record.encode(), self.register.version(name)) is not None

    def job(self, name, *, ago, every=HOUR, work=RAN, announces=True, **fields):
        at = round((time.time() - ago) * 1000)
        due = at + every * 1000
        tick = Tick(at, work, following=due, due=due, owner=len("shop") if announces else 0, **fields)
        self.write(name, tick.note(), ago=ago, state=State.HELD if work == RUNNING else State.OPEN)
        JobListWriter(self.register, "shop", {name}, SystemClock()).check_if_due()

    def worker(self, **when):
        """Record a healthy `TokenWorker` with the group `shop`."""
        note = {"slot": 7, "work": "done", "left_ms": HOUR * 1000, "ok_ms": round(time.time() * 1000)}
        self.write("shop", note, **when)

    def shards(self, **when):
        for shard in range(2):
            self.write(f"shop/{shard}", Owner("a", shards=2).note, **when)

    def process(self, *jobs, **fields):
        job_set = job_set_of("shop/", dict.fromkeys(jobs, "@hourly"))
        peer = SchedulerPeer("shop/", "a", "web1", 7, self.register.identity(), _jobs=job_set, **fields)
        self.processes.append(peer)

    def poll(self, *, strict=True):
        return GroupPoller(self.register, "", ["shop"], lambda: self.processes, strict=strict).poll()

    def status(self):
        return check_problems(self.poll())[0]

    def troubled(self):
        return [row.group for row in self.poll() if row.problems]

    def command(self, *words):
        return politics(*words, "--store", self.url, POLITICS_INTERFACES="203.0.113.1")


@pytest.fixture
def shop(monkeypatch):
    monkeypatch.setattr("politics.ops.status.polling.named_groups.BRIEF_SCAN_SECONDS", HOUR)  # the host may be busy
    url = f"memory://{uuid.uuid4().hex}"
    with contextlib.closing(open_register(url)) as register:
        yield Shop(url, register)


@pytest.mark.parametrize("ago", [2 * HOUR, 2 * DAY, 400 * DAY])
@pytest.mark.parametrize("how", [{"work": RUNNING}, {"announces": False}], ids=["killed in its job", "unannounced"])
def test_dead_scheduler_stays_critical(shop, how, ago):
    shop.job("shop/bill", ago=ago, **how)
    assert shop.status() is Status.CRITICAL


def test_dead_scheduler_is_critical_before_its_monthly_job_is_due(shop):
    shop.job("shop/bill", ago=3 * DAY, announces=False)
    shop.job("shop/close", ago=3 * DAY - HOUR, every=30 * DAY, announces=False)
    assert shop.troubled() == ["shop/bill"]


@pytest.mark.parametrize("fields", [{}, {"_obstacles": Obstacles(store_down=True)}], ids=["blocked", "cut off"])
def test_job_that_a_live_process_has_stays_critical_while_others_run(shop, fields):
    shop.job("shop/bill", ago=5 * DAY)
    shop.job("shop/mail", ago=60)
    shop.process("shop/bill", "shop/mail", **fields)
    assert "shop/bill" in shop.troubled()
    assert shop.status() is Status.CRITICAL


@pytest.mark.parametrize("work", [RAN, RUNNING])
@pytest.mark.parametrize(
    ("announces", "ago", "status"),
    [
        (True, DAY - HOUR, Status.CRITICAL),
        (True, DAY + 2 * HOUR, Status.WARNING),
        (True, 400 * DAY, Status.WARNING),
        (False, DAY - HOUR, Status.CRITICAL),
        (False, DAY + 2 * HOUR, Status.OK),
    ],
)
def test_removed_job_pages_for_a_day(shop, work, announces, ago, status):
    shop.job("shop/fax", ago=ago, work=work, announces=announces)
    shop.job("shop/bill", ago=60, announces=announces)
    if announces:
        shop.process("shop/bill")
    assert shop.status() is status


LEFT_UNDONE = {
    "worker": lambda shop: shop.worker(ago=3 * DAY, state=State.OPEN),
    "shards": lambda shop: shop.shards(ago=3 * DAY, state=State.OPEN),
    "killed leader": lambda shop: shop.write("shop", {"continuous": True}, ago=3 * DAY, ttl=1),
    "scheduler": lambda shop: shop.job("shop/bill", ago=3 * DAY),
    "unannounced scheduler": lambda shop: shop.job("shop/bill", ago=3 * DAY, announces=False),
}


@pytest.mark.parametrize("kind", LEFT_UNDONE)
def test_check_without_names_warns_of_stopped_work_until_it_is_forgotten(shop, kind):
    def rows():
        return GroupPoller(shop.register, "", [], list, few=0, strict=True).poll()

    LEFT_UNDONE[kind](shop)
    (row,) = rows()
    status, text = check_problems([row])
    assert (status, row.reasons) == (Status.WARNING, {"orphaned"})
    assert f"`politics forget {row.group}`" in text
    assert shop.command("forget", row.group, "--yes").status == 0
    assert rows() == []


def test_finished_block_and_abandoned_lock_are_never_orphaned(shop):
    shop.write("migrate", {"continuous": True}, ago=3 * DAY, state=State.OPEN)
    shop.write("order-7", {}, ago=3 * DAY)
    assert [row.problems for row in GroupPoller(shop.register, "", [], list).poll()] == [(), ()]


@pytest.mark.parametrize(("ago", "status"), [(2 * HOUR, Status.CRITICAL), (2 * DAY, Status.WARNING)])
def test_scheduler_covers_a_stopped_worker_under_its_name(shop, ago, status):
    shop.job("shop/bill", ago=60)
    shop.process("shop/bill")
    shop.write("shop/order-7", {}, ago=ago)
    shop.write("shop/migrate", {"continuous": True}, ago=ago, state=State.OPEN)
    assert [row.group for row in shop.poll()] == ["shop/bill"]
    shop.write("shop/mailer", {"slot": 7, "work": "done", "left_ms": 1000}, ago=ago, state=State.OPEN)
    assert (shop.status(), shop.troubled()) == (status, ["shop/mailer"])


def test_job_that_was_removed_long_ago_does_not_return_when_its_scheduler_dies(shop):
    shop.job("shop/fax", ago=90 * DAY, announces=False)
    shop.job("shop/bill", ago=3 * DAY, announces=False)
    assert shop.troubled() == ["shop/bill"]


@pytest.mark.parametrize("group", [Shop.worker, Shop.shards])
def test_group_with_the_schedulers_name_is_checked_beside_its_jobs(shop, group):
    group(shop)
    shop.job("shop/bill", ago=60, work=FAILED, failures=Failures(3))
    shop.process("shop/bill")
    assert [row.group for row in shop.poll()] == ["shop", "shop/bill"]
    assert shop.troubled() == ["shop/bill"]


def test_requests_of_a_check_do_not_grow_with_the_number_of_named_groups(shop, monkeypatch):
    names = [f"group{number}" for number in range(20)]
    for name in names:
        shop.write(name, {"slot": 7, "work": "done", "left_ms": HOUR * 1000})
    read = shop.register.read
    monkeypatch.setattr(shop.register, "read", Mock(wraps=read))
    monkeypatch.setattr(shop.register, "read_many", Mock(wraps=lambda keys: [read(key) for key in keys]))

    def count_requests(groups):
        shop.register.read.reset_mock()
        shop.register.read_many.reset_mock()
        assert check_problems(GroupPoller(shop.register, "", groups, list, strict=True).poll())[0] is Status.OK
        return shop.register.read.call_count + shop.register.read_many.call_count

    assert count_requests(names) == count_requests(names[:1])


@pytest.mark.parametrize(("ago", "groups"), [(60, ["shop", "shop/bill"]), (2 * DAY, ["shop"])])
def test_status_and_check_agree_on_a_shared_name(shop, ago, groups):
    shop.worker()
    shop.job("shop/bill", ago=ago)
    assert [row.group for row in shop.poll(strict=False)] == groups
    assert [row.group for row in shop.poll()] == groups


def test_check_says_that_it_leaves_out_a_replaced_scheduler_until_that_is_forgotten(shop):
    shop.worker()
    shop.job("shop/bill", ago=2 * DAY)
    assert "Not checked" in shop.command("status", "--check", "shop").said
    assert check_problems(GroupPoller(shop.register, "", [], list, strict=True).poll())[0] is Status.WARNING
    shop.command("forget", "shop/bill", "--yes")
    assert "Not checked" not in shop.command("status", "--check", "shop").said


def test_pause_and_resume_do_not_bring_back_the_jobs_of_a_replaced_scheduler(shop):
    shop.worker()
    shop.job("shop/bill", ago=2 * DAY)
    assert "shop/bill is paused" in shop.command("pause", "shop").said
    assert "shop/bill is resumed" in shop.command("resume", "shop").said
    assert shop.status() is Status.OK


def test_forget_takes_a_shared_name_for_the_worker_alone(shop):
    shop.worker(ago=2 * DAY, state=State.OPEN)
    shop.job("shop/bill", ago=60)
    shop.process("shop/bill")
    assert shop.troubled() == ["shop"]
    shop.command("forget", "shop", "--yes")
    assert [(row.group, row.problems) for row in shop.poll()] == [("shop/bill", ())]


@pytest.mark.parametrize("group", [Shop.worker, Shop.shards])
@pytest.mark.parametrize("how", [{}, {"work": RUNNING}, {"announces": False}], ids=["stopped", "killed", "unannounced"])
def test_jobs_of_a_scheduler_that_a_group_has_replaced_age_out(shop, group, how):
    group(shop)
    shop.job("shop/bill", ago=2 * HOUR, **how)
    status, text = check_problems(shop.poll())
    assert (status, "`politics forget shop/bill`" in text) == (Status.CRITICAL, True)

    shop.job("shop/bill", ago=2 * DAY, **how)
    assert shop.status() is Status.OK
    assert check_recent_runs(shop.poll(), HOUR)[0] is Status.OK


def test_expired_job_of_a_replaced_scheduler_is_not_missed(shop):
    shop.worker()
    JobListWriter(shop.register, "shop", {"shop/bill"}, SystemClock()).check_if_due()
    assert shop.status() is Status.OK


@pytest.mark.parametrize("strict", [True, False])
def test_forgotten_worker_does_not_hide_the_scheduler_that_replaced_it(shop, strict):
    shop.worker(ago=DAY, state=State.OPEN)
    retire(shop.register, "shop", look(shop.register, "shop").fence)
    shop.job("shop/bill", ago=90 * DAY)
    (row,) = shop.poll(strict=strict)
    assert (row.group, row.reasons) == ("shop/bill", {"stopped"})
    assert "`politics forget shop/bill`" in row.problems[0].text


def test_watching_status_follows_a_name_from_a_scheduler_to_a_worker(shop, monkeypatch):
    monkeypatch.setattr("politics.ops.status.polling.named_groups.LIST_JOBS_SECONDS", 0.0)
    shop.job("shop/bill", ago=60)
    poller = GroupPoller(shop.register, "", ["shop"], list)
    assert [row.group for row in poller.poll()] == ["shop/bill"]
    shop.worker()
    assert [row.group for row in poller.poll()] == ["shop", "shop/bill"]
    retire(shop.register, "shop/bill", look(shop.register, "shop/bill").fence)
    assert [row.group for row in poller.poll()] == ["shop"]


def test_job_that_a_scheduled_worker_has_taken_over_leaves_the_scheduler(shop):
    shop.job("shop/report", ago=60)
    shop.write("shop/report", Tick(round(time.time() * 1000), RAN, owner=len("shop/report")).note())
    shop.job("shop/bill", ago=60)
    assert [row.group for row in shop.poll(strict=False)] == ["shop/bill"]


def test_advice_to_forget_also_says_to_change_the_check(shop):
    shop.job("shop/bill", ago=60)
    assert "out of the check" in check_problems(shop.poll())[1]


def test_forgotten_sharded_group_leaves_the_list_until_it_runs_again(shop):
    def listed():
        return [row.group for row in GroupPoller(shop.register, "", [], list).poll()]

    shop.shards(ago=60, state=State.OPEN)
    assert listed() == ["shop"]
    assert shop.command("forget", "shop", "--yes").status == 0
    assert listed() == []
    shop.write("shop/1", Owner("a", shards=2).note)
    assert listed() == ["shop"]


@pytest.mark.parametrize("replaces_a_worker", [False, True])
@pytest.mark.parametrize("command", ["pause", "resume", "cancel", "trigger"])
def test_commands_say_that_they_do_not_apply_to_a_sharded_group(shop, command, replaces_a_worker):
    if replaces_a_worker:
        shop.worker(ago=HOUR, state=State.OPEN)
        retire(shop.register, "shop", look(shop.register, "shop").fence)
    shop.shards()
    ended = shop.command(command, "shop")
    assert (ended.status, "sharded" in ended.said) == (1, True), ended


def test_forgotten_worker_does_not_hide_the_shards_that_replaced_it(shop):
    shop.worker(ago=HOUR, state=State.OPEN)
    shop.shards()
    assert shop.status() is Status.CRITICAL
    assert shop.command("forget", "shop", "--yes").status == 0
    assert shop.status() is Status.OK

    shop.shards(ago=60, state=State.OPEN)
    assert shop.poll()[0].reasons == {"shards"}
    assert shop.command("forget", "shop", "--yes").status == 0
    assert [shard.retired for shard in shop.poll()[0].shards] == [True, True]


def test_ran_within_does_not_claim_to_have_checked_the_workers(shop, monkeypatch):
    monkeypatch.setattr("politics.ops.status.polling.named_groups.BRIEF_SCAN_SECONDS", -1.0)
    shop.job("shop/bill", ago=60)
    checked = shop.command("status", "--check", "shop", "--ran-within", "1h")
    assert checked.status == 0
    assert "replaces" in checked.out
    assert "Not checked" in checked.out


def test_wait_after_forget_has_no_figure(shop):
    vacant = LeaseCell(shop.register, "shop").forgotten(0, None)
    shop.register.swap("shop", vacant.encode(), None)
    for text in (check_problems(shop.poll())[1], shop.command("trigger", "shop").err):
        assert "lease_ttl" in text
        assert not any(character.isdigit() for character in text)
