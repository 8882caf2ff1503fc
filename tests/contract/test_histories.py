"""The history of concurrent clients is linearizable, also under faults."""

import uuid

import pytest

from tests.contract.conftest import Stores, each_store, memcached_versions, with_a_server
from tests.contract.histories import Recorder
from tests.support.servers.proxy import Proxy
from tests.support.waiting import until


@pytest.fixture
def recorder(stores: Stores) -> Recorder:
    return Recorder([f"history {uuid.uuid4().hex} {number}" for number in range(2)], stores.kind.quorum)


def test_concurrent_clients_are_linearizable(stores: Stores, recorder: Recorder) -> None:
    shared = stores.client()
    recorder.run([stores.client(), stores.client(), stores.client(), shared, shared, shared], calls=50)
    assert recorder.violations() == []


@each_store(lambda kind: kind.server, *memcached_versions)
def test_linearizable_while_the_server_is_killed_and_frozen(stores: Stores, recorder: Recorder) -> None:
    server = stores.server
    assert server
    with recorder.clients(stores.through(), 3, shared=3):
        for strike, recover in ((server.stop, server.start), (server.freeze, server.thaw)):
            recorder.more()
            until(lambda: all(map(stores.is_replicated, recorder.names)), "all servers to have the cells")
            with recorder.fault(loses=stores.kind.forgets and strike == server.stop):
                strike()
                try:
                    (recorder.more if stores.kind.quorum else recorder.wait_for_failure)()
                finally:
                    recover()
        recorder.more()
    assert recorder.violations() == []


@with_a_server
def test_linearizable_with_lost_responses(stores: Stores, recorder: Recorder) -> None:
    assert stores.server
    with Proxy(stores.server.port) as proxy, recorder.clients(stores.through(proxy.port), 3, shared=2):
        recorder.more()
        with recorder.fault(), proxy.losing(0.1):
            recorder.until_unknown(5)
        recorder.more()
    assert recorder.violations() == []
    assert [data for data in recorder.written if proxy.sent(data) > 1] == []


@with_a_server
@pytest.mark.parametrize("direction", ["requests", "answers"])
def test_linearizable_with_delayed_messages(stores: Stores, recorder: Recorder, direction: str) -> None:
    assert stores.server
    with Proxy(stores.server.port) as proxy, recorder.clients(stores.through(proxy.port), 3, shared=2):
        for _ in range(2):
            recorder.more()
            with recorder.fault(), proxy.holding(getattr(proxy, direction)):
                recorder.wait_for_failure()
        recorder.more()
    assert recorder.violations() == []
    assert [data for data in recorder.written if proxy.sent(data) > 1] == []
