"""The connection pool of a queue on a database server."""

import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from politics.jobs import Queue
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.xdist_group("jobs")


def test_threads_get_the_connection_in_the_order_in_which_they_asked(postgresql: PostgreSQLServer) -> None:
    url = f"{postgresql.url.partition('?')[0]}?connections=1"
    with Queue(url, uuid.uuid4().hex) as queue, ThreadPoolExecutor(4) as threads:
        queue.put("connect")
        waiting, puts = queue._database._connections._pool.get().permits._waiting, []
        with queue._database.transaction():
            for number in range(4):
                puts.append(threads.submit(queue.put, number))
                until(lambda: len(waiting) == len(puts), "a thread that waits")
        last = queue.put("from the thread that has just returned the connection")
        ids = [*(put.result(DEADLINE) for put in puts), last]
    assert ids == sorted(ids)
