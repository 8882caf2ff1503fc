"""memcached restarts, is flushed, evicts the record or goes down in the middle of a term."""

import signal
from collections.abc import Callable

import pytest

from tests.support.harness import SLACK, MakeStage
from tests.support.programs.token_worker import now
from tests.support.servers.memcached import Memcached
from tests.support.waiting import STEADY_TTL, until

pytestmark = pytest.mark.entry_point


def restart(server: Memcached) -> None:
    server.restart()


def flush(server: Memcached) -> None:
    assert server.ask("flush_all") == "OK"


def evict(server: Memcached) -> None:
    server.evict("politics:pork")


@pytest.mark.parametrize("lose", [restart, flush, evict])
def test_record_loss_keeps_a_live_leader_and_replaces_a_dead_one(
    own_memcached: Memcached, make_stage: MakeStage, lose: Callable[[Memcached], None]
) -> None:
    own_memcached.backdate_first_use()
    stage = make_stage(f"{own_memcached.url}?timeout=5", group="pork", lease_ttl=STEADY_TTL)
    stage.start(3)
    leader, election = stage.elected()
    stage.wait("effect", who=leader.name)
    before = stage.record()
    lost = now()
    lose(own_memcached)
    # Longer than any lease that was there before.
    stage.wait("effect", after=lost + 1.25 * STEADY_TTL)
    assert [event["fence"] for event in stage.events("elected")] == [election["fence"]]
    after = stage.record()
    assert (after.holder, after.fence) == (before.holder, before.fence)
    assert after.seq > before.seq

    lost = now()
    leader.send(signal.SIGSTOP)
    lose(own_memcached)
    leader.send(signal.SIGKILL)
    _, succession = stage.elected(after=lost)
    assert succession["fence"] > election["fence"]
    assert stage.wait("slot", fence=succession["fence"])["takeover"]


@pytest.mark.parametrize(("on_failover", "uptime"), [("rerun", 0), ("skip", 0), ("rerun", 7)])
def test_iteration_lost_with_its_leader_is_a_takeover(
    own_memcached: Memcached, make_stage: MakeStage, on_failover: str, uptime: int
) -> None:
    """It is rerun or skipped according to `on_failover`, even once memcached is old enough to rule out a live lease."""
    options = {"iteration_length": 1.0, "seconds": 0.2, "sticky": True, "on_failover": on_failover}
    stage = make_stage(own_memcached.url, lease_ttl=3.0, **options)
    stage.start(2)
    leader, election = stage.elected()
    (standby,) = (process for process in stage.processes.values() if process is not leader)
    done = stage.wait("done", slot=1)["t"]
    leader.send(signal.SIGSTOP)  # so that only the standby polls
    asked = int(own_memcached.stats()["cmd_get"])
    until(lambda: int(own_memcached.stats()["cmd_get"]) > asked + 2, "the standby to read the record")
    leader.send(signal.SIGCONT)
    standby.send(signal.SIGSTOP)
    stage.wait("slot", after=done)
    leader.send(signal.SIGSTOP)
    own_memcached.restart()
    leader.send(signal.SIGKILL)
    own_memcached.backdate_first_use()
    until(lambda: int(own_memcached.stats()["uptime"]) >= uptime, "an older memcached")
    standby.send(signal.SIGCONT)
    succession = stage.wait("elected", who=standby.name)
    assert succession["fence"] > election["fence"]
    number = int(stage.log(standby.name, "elected leader")["text"].split("iteration ")[1].rstrip(")"))
    following = until(lambda: [e for e in stage.events("slot", who=standby.name) if e["slot"] > number])
    assert not following[0]["takeover"]
    announced = [event["takeover"] for event in stage.events("slot", who=standby.name, slot=number)]
    assert announced == ([True] if on_failover == "rerun" else [])


def test_workers_recover_from_a_memcached_outage(own_memcached: Memcached, make_stage: MakeStage) -> None:
    own_memcached.backdate_first_use()
    # With the default timeout, a stall can start a worker's outage early, and an outage is logged only as it starts.
    stage = make_stage(f"{own_memcached.url}?timeout=5", lease_ttl=STEADY_TTL)
    workers = {process.name for process in stage.start(3)}
    leader, election = stage.elected()
    stage.wait("effect", who=leader.name)
    for name in workers - {leader.name}:
        stage.log(name, "standing by")  # the last line that the election causes
    gone = now()
    own_memcached.stop()
    stopped = now()  # a renewal may have landed just before
    refused = stage.wait("refused", who=leader.name)
    proven = max(claim["until"] for claim in stage.events("claim"))
    assert proven <= refused["t"] < proven + SLACK
    assert proven < stopped + STEADY_TTL
    stage.log(leader.name, "cannot renew")
    stage.log(leader.name, "not renewed within 4.95 s")
    until(lambda: now() > gone + STEADY_TTL + 1, "many polls of the stopped store")
    for name in workers:
        stage.log(name, "waiting for the store", after=gone)
    # A busy host adds lines about stalls, which name neither the group nor the store.
    subjects = (stage.options["group"], f":{own_memcached.port}")
    lines = [e["text"] for e in stage.events("log") if e["t"] > gone]
    messages = [text for text in lines if any(subject in text for subject in subjects)]
    for phrase, count in (("waiting for the store", 3), ("cannot renew", 1), ("leadership ended", 1)):
        assert len([text for text in messages if phrase in text]) == count, messages
    assert len([text for text in messages if "run history" in text]) <= 1, messages
    assert len([text for text in messages if "run history" not in text]) <= 6, messages
    own_memcached.start()
    back = now()
    successor, succession = stage.elected(after=back)
    assert succession["fence"] > election["fence"]
    for name in workers:
        stage.log(name, "reachable again", after=gone)
    # The standbys have recovered too.
    killed = successor.send(signal.SIGKILL)
    stage.elected(after=killed)


def test_frozen_memcached_is_treated_as_an_outage(own_memcached: Memcached, make_stage: MakeStage) -> None:
    stage = make_stage(own_memcached.url, lease_ttl=1.0)
    stage.start(2)
    leader, election = stage.elected()
    stage.wait("effect", who=leader.name)
    own_memcached.freeze()
    refused = stage.wait("refused", who=leader.name)
    assert refused["t"] < max(claim["until"] for claim in stage.events("claim")) + SLACK
    own_memcached.thaw()
    assert stage.elected(after=refused["t"])[1]["fence"] > election["fence"]
