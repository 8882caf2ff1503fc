"""Batches that overlap on one connection (rule 21), and tasks whose locks need no thread."""

import asyncio
import contextlib
import socket
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import pytest
import uvloop

from election import Lock, NotElected, Register, Semaphore, StoreUnavailable, look
from election.batching import BatchFailed, swap_in_batch
from election.clock import SystemClock, wall_ms
from election.lease import LeasePolicy
from election.locks.claims import new_claim
from election.record import MAX_CELL_BYTES, State
from election.register import Swap
from election.stores.connections.batches import BlockedCaller
from election.stores.connections.combining_register import _combiner_of, submit
from election.stores.memcached import name_index
from tests.support.certificates import make_certificates
from tests.support.forks import in_fork
from tests.support.processes import free_port, python
from tests.support.registers import client, retry_until_available, with_timeout
from tests.support.servers.memcached import Memcached
from tests.support.servers.proxy import Proxy
from tests.support.servers.redis import RedisServer, ReplicatedRedis, Sentinel
from tests.support.waiting import DEADLINE, SOON, STEADY_TTL, until

TTL = 600
"""A test that had to wait for such a lease to expire would fail."""
CROWD = 20
PLAIN = ["redis", "memcached"]
TLS = ["redis with TLS", "memcached with TLS"]


class Link(NamedTuple):
    """A client whose requests pass through `proxy`, and one that is connected directly."""

    register: Register
    proxy: Proxy
    url: str
    direct: Register
    server: RedisServer | Memcached

    def write(self, name, data=b"data"):
        """Leave a swap to the sender, and return a list that gets its result."""
        results = []
        assert submit(self.register, Swap(name, data, None), float("inf"), results.append)
        return results

    def post(self, name):
        """Like `write`, but wait until the server has carried it out."""
        results = self.write(name)
        until(lambda: self.direct.read(name), f"the swap of {name!r}")
        return results

    def free(self, *names):
        """Leave released locks that this client can claim, although the server is too new to vouch for them."""
        generation = self.direct.generation(self.direct.swap(f"\t{names[0]}", b"probe", None))
        record = b'{"v":1,"fence":1,"holder":"earlier","seq":1,"ttl_ms":1,"state":"open","store":"%b"}'
        for name in names:
            self.direct.swap(name, (record % generation.encode()).replace(b',"store":""', b""), None)
            self.lock(name).acquire().resign()

    def lock(self, name, **options):
        return Lock(name, store=self.register, ttl=TTL, **options)

    def state(self, name):
        return look(self.direct, name).state


class TLSMemcached(Memcached):
    def answers(self):
        with contextlib.suppress(OSError), socket.create_connection((self.host, self.port)):
            return True
        return False


@pytest.fixture(params=[*PLAIN, *TLS, "redis with a Sentinel"])
def link(request):
    with contextlib.ExitStack() as stack:
        stack.enter_context(patch("election.locks.memory.PAUSE_SECONDS", 0))  # claim a lock that was just released
        scheme, _, feature = request.param.partition(" with ")
        template = scheme + "://127.0.0.1:{}"
        if feature == "TLS":
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            make_certificates(folder)
            for path in (folder, *folder.iterdir()):
                path.chmod(0o755)  # memcached drops its privileges
        if request.param == "redis with TLS":
            port = free_port()
            files = "--tls-cert-file", f"{folder}/server.pem", "--tls-key-file", f"{folder}/server.key"
            server = stack.enter_context(RedisServer("--tls-port", str(port), "--tls-auth-clients", "no", *files))
            template = f"rediss://127.0.0.1:{{}}?ssl_ca_certs={folder}/ca.pem"
        elif request.param == "memcached with TLS":
            files = f"ssl_chain_cert={folder}/server.pem,ssl_key={folder}/server.key"
            server = stack.enter_context(TLSMemcached("-Z", "-o", files))
            port = server.port
            template = f"memcacheds://127.0.0.1:{{}}?ca={folder}/ca.pem"
        elif feature == "a Sentinel":  # it needs replicas, whose batches do not overlap
            server = stack.enter_context(ReplicatedRedis())
            port = stack.enter_context(Sentinel(server.port)).port
            template = "redis+sentinel://127.0.0.1:{}/mymaster"
        else:
            server = stack.enter_context(RedisServer() if scheme == "redis" else Memcached())
            port = server.port
        proxy = stack.enter_context(Proxy(port))
        url = with_timeout(SOON, template.format(proxy.port))
        register = stack.enter_context(client(url))
        direct = stack.enter_context(client(with_timeout(SOON, template.format(port))))
        for each in (register, direct):
            each.swap(f"first {id(each)}", b"data", None)
        yield Link(register, proxy, url, direct, server)


def only(*kinds):
    return pytest.mark.parametrize("link", kinds, indirect=True)


@only(*PLAIN, *TLS)
def test_batches_leave_before_earlier_ones_are_answered_and_get_their_own_results(link):
    link.direct.swap("taken", b"theirs", None)
    with ThreadPoolExecutor() as pool, link.proxy.holding(link.proxy.answers):
        first = link.post("a")
        rejected = link.write("taken")
        read = pool.submit(link.register.read, "taken")
        last = link.post("b")
        assert not any([first, rejected, last, read.done()])
    until(lambda: first and rejected and last)
    assert first + rejected + last == [link.direct.version("a"), None, link.direct.version("b")]
    assert read.result().data == b"theirs"


@only(*PLAIN)
def test_broken_connection_fails_every_batch_in_flight_as_one_failure(link):
    with link.proxy.holding(link.proxy.answers):
        results = [link.post(name) for name in "abc"]
        link.proxy.cut()
        until(lambda: all(results))
    assert [type(result) for (result,) in results] == [BatchFailed] * 3
    assert not _combiner_of(link.register)._queue.outcomes.is_outage
    assert link.register.read("c").data == b"data"


@only(*PLAIN)
def test_silence_fails_the_batches_although_more_keep_coming(link):
    with client(link.url.replace(f"timeout={SOON}", "timeout=1")) as register:
        retry_until_available(lambda: register.read("a"))
        hasty = link._replace(register=register)
        with link.proxy.holding(link.proxy.answers):
            first = hasty.write("a")
            until(lambda: first or hasty.write("b"))
        assert isinstance(first[0], BatchFailed)


@only("memcached")
def test_batches_in_flight_share_one_check_of_the_index(link):
    with patch.object(name_index, "add", wraps=name_index.add) as add:
        with link.proxy.holding(link.proxy.answers):
            results = [link.post(name) for name in "abc"]
        until(lambda: all(results))
    assert add.call_count == 1
    assert {"a", "b", "c"} <= set(link.direct.names())


def assert_held_back(link, pool, name):
    arrival = pool.submit(until, lambda: link.direct.read(name))
    assert not wait([arrival], timeout=0.3).done


@only("redis")
def test_nothing_overtakes_the_write_of_an_interrupted_caller(link):
    def interrupt(*_args):
        until(lambda: link.direct.read("interrupted"))
        raise KeyboardInterrupt

    with ThreadPoolExecutor() as pool, link.proxy.holding(link.proxy.answers):
        link.post("first")
        with patch.object(BlockedCaller, "wait", interrupt), pytest.raises(KeyboardInterrupt):
            swap_in_batch(link.register, "interrupted", b"data", None)
        link.write("later")
        assert_held_back(link, pool, "later")


@only(*PLAIN)
def test_thread_that_waits_for_the_connection_goes_before_later_batches(link):
    queue = _combiner_of(link.register)._queue
    with ThreadPoolExecutor() as pool, link.proxy.holding(link.proxy.answers):
        link.post("\ta")
        renewal = pool.submit(link.register.swap_many, [Swap("b", b"data", None)])
        until(lambda: queue.has_waiters)
        later = link.write("c")
        assert_held_back(link, pool, "c")
    assert renewal.result() == [link.direct.version("b")]
    assert until(lambda: later) == [link.direct.version("c")]


@only("redis")
def test_lost_scripts_are_loaded_between_batches_in_flight(link):
    link.server.client.script_flush()
    with link.proxy.holding(link.proxy.answers):
        results = {}
        for name in ("first swap", "second swap", "third swap"):
            results[name] = link.write(name)
            until(lambda name=name: link.proxy.sent(name.encode()))
    for name, result in results.items():
        assert until(lambda result=result: result) == [link.direct.version(name)] != [None]


@only("memcached")
def test_batch_in_flight_fails_once_another_finds_that_the_server_was_emptied(link):
    link.server.ask("flush_all")
    link.direct.identity()
    with ThreadPoolExecutor() as pool, link.proxy.holding(link.proxy.answers):
        with _combiner_of(link.register)._sender_lock:
            read = pool.submit(link.register.read, "earlier read")
            until(lambda: _combiner_of(link.register)._waiting)
        swap = link.post("a")
    assert read.result() is None
    assert isinstance(until(lambda: swap)[0], BatchFailed)


@only("memcached", "memcached with TLS")
def test_large_reads_and_writes_do_not_block_each_other(link):
    data = b"x" * MAX_CELL_BYTES
    names = [f"\t{number}" for number in range(30)]
    assert all(link.register.swap_many([Swap(name, data, None) for name in names]))

    def read_and_write(name):
        assert [cell.data for cell in link.register.read_many(names)] == [data] * len(names)
        return swap_in_batch(link.register, f"{name} copy", data, None)

    with ThreadPoolExecutor(len(names)) as pool:
        assert all(pool.map(read_and_write, names))


@only("redis with TLS", "memcached")
def test_child_forked_with_batches_in_flight_leaves_them_alone(link):
    def use_the_store():
        own = link._replace(register=link.direct).write("child")
        return bool(until(lambda: own)[0])

    link._replace(register=link.direct).post("warm")
    with link.proxy.holding(link.proxy.answers):
        results = [link.post(name) for name in "ab"]
        assert in_fork(use_the_store)
    assert [until(lambda result=result: result)[0] for result in results] == link.direct.versions(["a", "b"])


@only("redis")
def test_sender_needs_no_spare_descriptor(link):
    with patch.object(socket, "socketpair", side_effect=OSError("Too many open files")):
        results = [link.write(name) for name in "abc"]
        until(lambda: all(results))
    assert [version for (version,) in results] == link.direct.versions(["a", "b", "c"])


# Tasks.


@pytest.fixture(params=[asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def run(request):
    return request.param


@contextlib.contextmanager
def lock_threads():
    """Yield a list that gets each thread that is started for a lock."""
    started = []
    start = threading.Thread.start

    def record(thread):
        if thread.name.startswith("election-lock-"):
            started.append(thread)
        start(thread)

    with patch.object(threading.Thread, "start", record):
        yield started


async def use(lock):
    async with lock as term:
        await asyncio.sleep(0)
        return term.valid


def test_tasks_take_free_locks_without_threads(link, run):
    names = [f"order {number}" for number in range(CROWD)]
    link.free(*names)

    async def crowd():
        return await asyncio.gather(*(use(link.lock(name)) for name in names))

    with lock_threads() as started:
        assert all(run(crowd()))
    assert len(started) < CROWD / 2  # a release needs one if it meets a poll
    assert {link.state(name) for name in names} == {State.OPEN}


@only("redis")
def test_lease_of_a_task_counts_from_before_its_claim(link):
    link.free("order")

    async def hold():
        async with link.lock("order") as term:
            return term.written_at

    async def main():
        task = asyncio.create_task(hold())
        await asyncio.sleep(0)
        until(lambda: link.state("order") is State.HELD)  # blocks the loop
        landed_by = SystemClock().now()
        assert await task < landed_by

    asyncio.run(main())


@only(*PLAIN)
def test_lease_of_a_queued_claim_counts_from_when_it_leaves_the_queue(link):
    link.free("order")
    combiner = _combiner_of(link.register)
    until(lambda: not combiner._sender_lock.locked())

    async def hold():
        async with link.lock("order") as term:
            return term.written_at, term.fence

    async def main():
        with combiner._sender_lock:
            task = asyncio.create_task(hold())
            await asyncio.sleep(0.01)
            queued_until = SystemClock().now()
            wall = wall_ms()
        combiner._start_sender()
        written_at, fence = await task
        assert written_at >= queued_until
        assert fence >= wall

    with patch("election.locks.claims.MAX_QUEUED_SHARE", 0), lock_threads() as started:
        asyncio.run(main())
    assert not started


@only("redis")
def test_canceled_task_takes_its_queued_claim_back(link, run):
    link.free("order")
    combiner = _combiner_of(link.register)
    until(lambda: not combiner._sender_lock.locked())
    before = link.direct.version("order")

    async def main():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(use(link.lock("order")), 0.01)

    with combiner._sender_lock, lock_threads() as started:
        run(main())
    assert (len(combiner._waiting), started, link.direct.version("order")) == (0, [], before)


@only(*PLAIN)
def test_claim_is_renewed_while_other_tasks_block_the_loop(link):
    link.free("order")

    async def main():
        task = asyncio.create_task(use(Lock("order", store=link.register, ttl=STEADY_TTL)))
        await asyncio.sleep(0)
        until(lambda: link.state("order") is State.HELD)
        claimed = link.direct.version("order")
        until(lambda: link.direct.version("order") != claimed, "a renewal")
        assert await task

    asyncio.run(main())
    assert link.state("order") is State.OPEN


@only("redis")
def test_claim_that_is_withdrawn_before_its_response_starts_no_term(link):
    link.free("order")
    memory = link.lock("order")._memory(link.register)
    claim = until(lambda: new_claim(link.register, "order", LeasePolicy(TTL), memory))
    claim.withdraw()  # as after a signal handler's error in a task that has only just queued it
    assert claim.take(float("inf")) is None
    assert claim.winning_record()


@only(*PLAIN)
def test_task_claims_a_permit_and_a_refused_claim_waits(link):
    link.free("pool/0", "pool/1")
    semaphore = Semaphore("pool", 2, store=link.register, ttl=TTL, timeout=0)

    async def main():
        with lock_threads() as started:
            async with semaphore, semaphore:
                assert not started
                with pytest.raises(NotElected):
                    await use(semaphore)

    asyncio.run(main())
    assert link.state("pool/0") is link.state("pool/1") is State.OPEN


@only(*PLAIN)
@pytest.mark.parametrize("in_flight", ["claim", "release", "lost claim", "lost release"])
def test_canceled_task_holds_nothing(link, run, in_flight):
    link.free("order")

    async def hold():
        async with link.lock("order"):
            link.proxy.answers.clear()

    async def main():
        if in_flight.endswith("claim"):
            link.proxy.answers.clear()
        before = link.direct.version("order")
        task = asyncio.create_task(hold())
        landed = State.HELD if in_flight.endswith("claim") else State.OPEN
        await asyncio.to_thread(until, lambda: link.direct.version("order") != before and link.state("order") is landed)
        task.cancel()
        await asyncio.sleep(0)
        assert not task.done()
        if in_flight.startswith("lost"):
            link.proxy.cut()
        link.proxy.answers.set()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert link.state("order") is State.OPEN

    run(main())


@only("redis")
@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("closes", ["before the reply", "after the reply"])
def test_claim_is_withdrawn_if_its_loop_closes(link, new_loop, closes):
    link.free("order")
    loop = new_loop()
    loop.set_exception_handler(lambda *_: None)  # the task is destroyed while it is pending
    with link.proxy.holding(link.proxy.answers):
        task = loop.create_task(use(link.lock("order")))
        loop.run_until_complete(asyncio.sleep(0))
        until(lambda: link.state("order") is State.HELD)
        if closes == "before the reply":
            loop.close()
    if closes == "after the reply":
        until(lambda: not _combiner_of(link.register)._callers)
        loop.close()
    until(lambda: link.state("order") is State.OPEN)
    assert not task.done()


def wait_for_withdrawal(name):
    """Wait for the thread that withdraws a failed claim. Once the server has stopped, it would retry for a `TTL`."""
    until(lambda: all(thread.name != f"election-release-{name}" for thread in threading.enumerate()))


@only("redis")
@pytest.mark.parametrize("is_behind_a_release", [False, True])
def test_task_with_a_strict_timeout_waits_no_longer_than_a_thread_in_an_outage(link, run, is_behind_a_release):
    link.free("refund")
    combiner = _combiner_of(link.register)

    async def main():
        if is_behind_a_release:  # the sender waits for the connection without a deadline
            link.write("other")
            until(lambda: combiner._queue.has_waiters)
        task = asyncio.create_task(use(link.lock("refund", timeout=0, strict_timeout=True)))
        while not task.done():  # as if the requests ahead of it kept failing
            await asyncio.sleep(0.01)
            combiner._queue.outcomes.record_failure("timed out")
        await task

    with (
        combiner._queue.lock,
        patch("election.request_queue.MIN_QUEUE_SECONDS", 2 * DEADLINE),
        pytest.raises(StoreUnavailable),
    ):
        run(asyncio.wait_for(main(), DEADLINE))
    wait_for_withdrawal("refund")


@only("redis")
def test_canceled_task_whose_claim_has_waited_out_an_outage_does_not_wait_again(link):
    link.free("invoice")
    queue = _combiner_of(link.register)._queue

    async def main():
        with patch("election.request_queue.MIN_QUEUE_SECONDS", 0):
            task = asyncio.create_task(use(link.lock("invoice")))
            await asyncio.sleep(0)
        task.cancel()
        with patch("election.request_queue.MIN_QUEUE_SECONDS", 2 * DEADLINE):
            while not task.done():  # as if the requests ahead of it kept failing
                await asyncio.sleep(0.01)
                queue.outcomes.record_failure("timed out")
        assert task.cancelled()

    with queue.lock:
        asyncio.run(asyncio.wait_for(main(), DEADLINE))
    wait_for_withdrawal("invoice")
    assert link.state("invoice") is State.OPEN


GREEN_CROWD = """
import sys
url, library = sys.argv[1:]
if library.startswith("gevent"):
    from gevent import monkey
    monkey.patch_all(select=library == "gevent")
else:
    import eventlet
    eventlet.monkey_patch()
import threading, time
from election import Lock
from election.stores.connections import replies

overlaps = []
expect = replies.Replies.expect
replies.Replies.expect = lambda self, *args: overlaps.append(bool(self)) or expect(self, *args)
inside = set()
turns = []

def work(name):
    for _ in range(3):
        with Lock(name, store=url, ttl=600):
            assert name not in inside
            inside.add(name)
            time.sleep(0.01)
            inside.remove(name)
            turns.append(name)

threads = [threading.Thread(target=work, args=[f"order {number % 10}"]) for number in range(20)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
print(len(turns), "turns, overlapping:", any(overlaps))
"""


@only("redis with TLS", "memcached")
@pytest.mark.parametrize("library", ["gevent", "eventlet", "gevent without select"])
def test_batches_of_greenlets_overlap_unless_waiting_would_block_them_all(link, library):
    link.free(*(f"order {number}" for number in range(10)))
    link.proxy.delay = 0.003
    with python(GREEN_CROWD, link.url, library) as process:
        status, output = process.result()
    assert status == 0, output
    assert f"60 turns, overlapping: {'without' not in library}" in output


FORK_BEFORE_THE_TERM = """
import os, sys
from election import Lock
from election.stores.redis.register import RedisRegister

url, write = sys.argv[1:]
if write == "_claim_alone":
    Lock("first", store=url, ttl=600).acquire().resign()
send = getattr(RedisRegister, write)
child = None

def send_and_fork(*args):  # like a greenlet that another one's fork finds waiting for its result
    global child
    setattr(RedisRegister, write, send)
    result = send(*args)
    child = os.fork()
    if child:
        os.waitpid(child, 0)
    return result

setattr(RedisRegister, write, send_and_fork)
term = Lock("order", store=url, ttl=600).try_acquire()
print("parent" if child else "child", "holds it:", bool(term and term.valid), flush=True)
os._exit(0)
"""


@only("redis")
@pytest.mark.parametrize("write", ["_claim_alone", "_swap_alone"])
def test_lock_that_is_won_during_a_fork_belongs_only_to_the_parent(link, write):
    link.free("first", "order")
    with python(FORK_BEFORE_THE_TERM, link.url, write) as process:
        status, output = process.result()
    assert status == 0, output
    assert "child holds it: False" in output
    assert "parent holds it: True" in output
