"""The last stage of a chaos run: the store stalls while lock requests keep arriving, and their backlog must clear.

The link is slow and the rate is low. So round trips limit the server, and the result does not depend on a free CPU.
"""

import time

from tests.hosts.cluster import Cluster
from tests.hosts.faults import has_one_volatile_server
from tests.support.arrivals import steady_arrivals
from tests.support.programs.order_server import TIMEOUT_SECONDS
from tests.support.programs.token_worker import now

ONE_WAY_SECONDS = 0.03
STALL_SECONDS = TIMEOUT_SECONDS + 1
"""Long enough for the waiting requests to become overdue."""
TTL_SECONDS = 10
NEW_NAME_SECONDS = TTL_SECONDS + 4
"""What a new name costs on a store that delays it: one lease, and the requests before and after."""


def stall_under_load(cluster: Cluster) -> dict[str, int]:
    """Replace the workers with one server, and stall its link. Return figures to report, or raise `BacklogRemains`."""
    cluster.stop_workers()
    if has_one_volatile_server(cluster.kind):
        # A fault may have made memcached evict. Every new name then waits one lease, until the server restarts.
        cluster.servers[0].restart()
    cluster.set_store_latency(ONE_WAY_SECONDS)
    host = cluster.network.hosts[cluster.workers[0]]
    rate = cluster.kind.locks_per_second
    max_backlog = rate * TIMEOUT_SECONDS
    if cluster.kind.delays_new_names:
        max_backlog += rate * NEW_NAME_SECONDS
    with steady_arrivals(
        cluster.url, rate=rate, max_backlog=max_backlog, ttl=TTL_SECONDS, within=host.within
    ) as arrivals:
        with cluster.degrade_links(cluster.stores, [host.name], cut=True):
            time.sleep(STALL_SECONDS)
        repaired_at = now()
        caught_up_at = arrivals.wait_until_caught_up(repaired_at)
        return {
            "largest backlog": max(response.backlog for response in arrivals.responses()),
            "seconds to clear it": round(caught_up_at - repaired_at),
        }
