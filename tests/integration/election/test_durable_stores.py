"""Elections on each durable store, while leaders and servers are killed or frozen."""

import signal
from collections.abc import Iterator

import pytest

from tests.support.harness import SLACK, MakeStage
from tests.support.programs.token_worker import now
from tests.support.servers.etcd import cluster
from tests.support.stores import KINDS, StoreServer
from tests.support.waiting import until

pytestmark = pytest.mark.nightly

TTL = 4.0


@pytest.fixture(params=[name for name, kind in KINDS.items() if kind.server and not kind.forgets and not kind.quorum])
def server(request: pytest.FixtureRequest) -> Iterator[StoreServer]:
    make = KINDS[request.param].server
    assert make
    with make() as server:
        yield server


def test_failover_when_the_leader_or_the_server_fails(server: StoreServer, make_stage: MakeStage) -> None:
    """A killed leader is replaced, a quick server restart costs no term, and a frozen server ends the term on time."""
    stage = make_stage(server.url, lease_ttl=TTL)
    stage.start(3)
    killed, first = stage.elected()
    stage.wait("effect", who=killed.name)
    at = killed.send(signal.SIGKILL)
    leader, second = stage.elected(after=at)
    assert second["fence"] > first["fence"]

    stage.wait("effect", who=leader.name)
    gone = now()
    server.restart()
    back = now()
    stage.wait("effect", after=back)
    if back < gone + TTL / 4:  # a busy machine may need longer to start it
        assert stage.events("elected") == [first, second]
    leader = stage.processes[stage.events("elected")[-1]["who"]]

    server.freeze()
    refused = stage.wait("refused", who=leader.name)
    assert refused["t"] < max(claim["until"] for claim in stage.events("claim")) + SLACK
    server.thaw()
    assert stage.elected(after=refused["t"])[1]["fence"] > second["fence"]


def test_election_survives_the_loss_of_the_etcd_leader(make_stage: MakeStage) -> None:
    with cluster(3) as members:
        stage = make_stage("etcd://" + ",".join(member.address for member in members) + "?timeout=0.5", lease_ttl=10.0)
        stage.start(2)
        leader, first = stage.elected()
        stage.wait("effect", who=leader.name)
        next(member for member in members if member.leads()).stop()
        gone = now()
        until(lambda: stage.events("claim", who=leader.name)[-1]["until"] > gone + 10.0, "a renewal without it")
        assert stage.events("elected") == [first]
        at = leader.send(signal.SIGKILL)
        assert stage.elected(after=at)[1]["fence"] > first["fence"]
