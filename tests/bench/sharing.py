"""The time to report a bucket and receive the next one, compared with a raw TCP round trip and a remote call.

The leader records the assignment in the store (memcached here) before it responds, so the cost is a call plus a swap.
"""

import contextlib
import sys
from collections.abc import Iterator

from tenacity import Retrying, retry_if_exception_type, stop_after_delay

from discovery.remote import Address, Client
from election import LeasePolicy, look, open_register
from election.clock import SystemClock
from politics.leading.lease_server import member_key
from politics.sharing.agenda import COORDINATOR_KEY
from politics.sharing.assignment_table import ItemAssignment, ItemOutcome
from politics.sharing.connections import Network
from politics.sharing.consumer import CoordinatorLost
from politics.sharing.coordinator import Endpoint
from tests.bench import sized
from tests.bench.rings import ECHO, ROUND, ROUNDS, _alternately, _child, _raw_trip, _shown
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

TTL = sized(4.0, 2.0)
BUCKETS = ROUND * ROUNDS + 10
LEADER = f"""
import sys, threading
from politics import StaticQueueWorker
class Leader(StaticQueueWorker):
    group, iteration_length, buckets, leader_works, announce = "bench", 3600, {BUCKETS}, False, False
    lease_ttl = {TTL}
Leader(store=sys.argv[1]).start(lambda bucket, term: None)
print("started", flush=True)
threading.Event().wait()
"""


def rows() -> Iterator[tuple[str, str, str, str]]:
    policy, clock = LeasePolicy(TTL), SystemClock()
    with contextlib.ExitStack() as stack:
        store = stack.enter_context(Memcached())
        store.backdate_first_use()
        until(lambda: int(store.stats()["uptime"]) > 3 * TTL + 4, "a store old enough to rule out an earlier leader")
        url = f"{store.url}?timeout=10"
        stack.enter_context(_child(sys.executable, "-c", LEADER, url))
        register = stack.enter_context(contextlib.closing(open_register(url)))
        address = until(lambda: (record := look(register, "bench")) and record.note.get(COORDINATOR_KEY))
        network = Network(Endpoint(), clock, policy)
        stack.callback(network.close)
        connection = network.connect(address)
        for attempt in Retrying(retry=retry_if_exception_type(CoordinatorLost), stop=stop_after_delay(DEADLINE)):
            with attempt:  # the record names the coordinator just before it starts to serve
                connection.join("bench", 1, 0, {})
        assignment = ItemAssignment(-1, 0, takeover=False)

        def take(n: int) -> None:
            nonlocal assignment
            if n == 0:
                connection.renew()
            (assignment,) = connection.exchange(
                [(assignment.number, assignment.fence, ItemOutcome.DONE.value, None)], 1
            ) or [assignment]

        raw_trip = stack.enter_context(_raw_trip(stack.enter_context(_child(sys.executable, "-c", ECHO))))
        client, where = stack.enter_context(Client(shared_key=member_key())), Address.parse(address)
        raw, call, bucket = _alternately(raw_trip, lambda _: client.call(where, "look"), take)
    yield "sharing: the next bucket / a call to the same leader", _shown(bucket), f"{bucket / call:.2f}", ""
    yield "sharing: the next bucket / raw TCP round trip", _shown(bucket), f"{bucket / raw:.2f}", ""
