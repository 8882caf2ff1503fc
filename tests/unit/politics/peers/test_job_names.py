"""Members announce the name of their job, so that two different jobs in one group are reported."""

import contextlib
import functools
import subprocess
import sys
import types
import uuid
from unittest.mock import Mock

import pytest

from politics import Peer, ShardWorker, StaticQueueWorker, TokenWorker
from politics.leading import WhileLeading
from politics.ops.doctor.findings import Level, check_peers
from politics.peers.job_names import class_name, function_name
from politics.peers.membership import Membership
from politics.peers.peer import disagreements, parse
from politics.peers.timing import shorten_job_name
from tests.support.waiting import until


class Reminders(TokenWorker):
    def perform(self):
        self.work()

    def work(self):
        pass


class Exports(Reminders):
    def work(self):
        pass


class RemindersOnWeb2(Reminders):
    """Only its settings and hooks differ."""

    leader_priority = 5

    def eligible(self):
        return True


class Shards(ShardWorker):
    shards = 1

    def perform(self, shard, term):
        term.lost.wait()


class OtherShards(Shards):
    table = "orders"


def remind(*_arguments):
    pass


def export(*_arguments):
    pass


class Timed:
    """A decorator that also works on methods."""

    def __get__(self, instance, owner):
        return self

    def __call__(self):
        pass


def member(host, job):
    return parse(Peer("shop", host, host, 1, _job_name=job).properties())


def start(stack, kind, is_second, group, store):
    """Start one of two members whose jobs differ."""
    function = export if is_second else remind
    arguments = [function] if kind in ("functions", "buckets") else []
    make = {
        "classes": Exports if is_second else Reminders,
        "functions": TokenWorker,
        "buckets": functools.partial(StaticQueueWorker, buckets=1),
        "shards": OtherShards if is_second else Shards,
        "services": lambda group, store: WhileLeading(group, function, remind, store=store),
    }[kind]
    worker = make(group=group, store=store)
    worker.start(*arguments)
    stack.callback(worker.stop)


@pytest.mark.parametrize(
    ("kind", "multicast"),
    [("classes", True), ("functions", False), ("buckets", True), ("shards", False), ("services", True)],
)
def test_members_with_different_jobs_warn(memcached, monkeypatch, caplog, kind, multicast):
    monkeypatch.setenv("POLITICS_HEARTBEAT", "0.2")
    monkeypatch.setattr(Membership, "uses_mdns", multicast)
    group = uuid.uuid4().hex
    with contextlib.ExitStack() as stack:
        for is_second in (False, True):
            start(stack, kind, is_second, group, f"{memcached.url}?timeout=5")
        warnings = until(lambda: [log for log in caplog.records if "disagree" in log.message and group in log.message])
    assert {(log.levelname, log.args[1], log.message.count(__name__)) for log in warnings} == {("WARNING", "job", 2)}


def test_subclass_that_only_changes_settings_has_the_same_job():
    names = [class_name(each, {"leader_priority", "eligible"}) for each in (Reminders, RemindersOnWeb2, Exports)]
    assert names == [f"{__name__}.Reminders", f"{__name__}.Reminders", f"{__name__}.Exports"]


@pytest.mark.parametrize(
    ("job", "name"),
    [
        (functools.partial(remind, 1), f"{__name__}.remind"),
        (functools.cache(remind), f"{__name__}.remind"),
        (member("web1", "").properties, "politics.peers.peer.Peer.properties"),
        ([].append, "list.append"),
        (contextlib.suppress(OSError), "contextlib.suppress"),
        (Timed(), f"{__name__}.Timed"),
        (functools.update_wrapper(Timed(), remind), f"{__name__}.remind"),
        (types.MethodType(Timed(), Exports), f"{__name__}.Exports.Timed"),
        (object.__new__(Exports).perform, f"{__name__}.Exports.perform"),
        (Mock(spec=remind), "unittest.mock.Mock"),
    ],
    ids=[
        "partial",
        "wrapper",
        "method",
        "built-in",
        "object",
        "descriptor",
        "wrapping-object",
        "bound-object",
        "inherited",
        "mock",
    ],
)
def test_any_callable_has_a_name(job, name):
    assert function_name(job) == name


def test_one_function_as_a_script_and_as_a_module_is_one_job(tmp_path):
    (tmp_path / "shop").mkdir()
    source = "from politics.peers.job_names import function_name\ndef send(): ...\nprint(function_name(send))"
    (tmp_path / "shop" / "mail.py").write_text(source)
    names = [
        subprocess.check_output([sys.executable, *arguments], cwd=tmp_path, text=True).strip()
        for arguments in (["shop/mail.py"], ["-m", "shop.mail"], ["-c", "import shop.mail"])
    ]
    assert names == ["mail.send", "shop.mail.send", "shop.mail.send"]
    assert disagreements([member(f"web{number}", name) for number, name in enumerate(names)]) == {}


@pytest.mark.parametrize(
    ("first", "second", "differ"),
    [
        ("mail.Worker", "exports.Worker", True),
        ("mail.jobs.Worker", "exports.jobs.Worker", True),
        ("mail.Worker", "email.Worker", True),
        ("mail.Worker", "", False),  # an older release
        ("mail.Worker", "\x1b[2J", False),
        (shorten_job_name("shop." * 50 + "Mail"), shorten_job_name("shop." * 50 + "Exports"), True),
        (shorten_job_name("ä" * 50), shorten_job_name("ö" * 50), True),
    ],
)
def test_which_names_differ(first, second, differ):
    assert ("job" in disagreements([member("web1", first), member("web2", second)])) is differ


def test_doctor_names_both_jobs_as_advice():
    findings = check_peers([member("web1", "mail.Reminders"), member("web2", "csv.Exports")], {})
    (finding,) = (finding for finding in findings if finding.level is not Level.FINE)
    assert finding.level is Level.ADVICE
    assert "mail.Reminders on web1:1" in finding.text
    assert "csv.Exports on web2:1" in finding.text
