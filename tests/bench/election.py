"""The cost of a lease, compared with a raw round trip to the same memcached and with other lock libraries."""

import contextlib
import logging
import secrets
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from election import (
    Candidate,
    LeasePolicy,
    LeaseTerm,
    NotElected,
    Register,
    StoreUnavailable,
    ask_to_resign,
    open_register,
)
from election.clock import SystemClock
from election.record import Record, State
from election.register import Swap
from tests.bench import sized
from tests.bench._cores import layouts, pinned

Row = tuple[str, str, str, str]
ROUNDS, BATCH = sized((15, 100), (2, 3))
SAMPLES, SAMPLE_SECONDS = sized((5, 2.0), (1, 0.2))
LEASES, LEASE_SECONDS = sized((10_000, 3.0), (20, 0.6))


def interleaved(batch: int = BATCH, /, **works: Callable[[], object]) -> dict[str, float]:
    """Return the median seconds per call of each function. They alternate, so background load affects all equally."""
    samples: dict[str, list[float]] = {name: [] for name in works}
    for _ in range(ROUNDS):
        for name, work in works.items():
            started = time.perf_counter()
            for _ in range(batch):
                work()
            samples[name].append((time.perf_counter() - started) / batch)
    return {name: statistics.median(times) for name, times in samples.items()}


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


@contextlib.contextmanager
def server(*command: str) -> Iterator[int]:
    """Run a server on a free loopback port, which replaces `{port}` in the command."""
    port = free_port()
    process = subprocess.Popen([part.format(port=port) for part in command], stdout=subprocess.DEVNULL)
    try:
        while True:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                break
        yield port
    finally:
        process.terminate()
        process.wait()


@contextlib.contextmanager
def memcached() -> Iterator[int]:
    """Run a single-threaded memcached, so that all connections are scheduled alike."""
    with server("memcached", "-t", "1", "-u", "nobody", "-l", "127.0.0.1", "-p", "{port}") as port:
        yield port


def raw_round_trip(port: int, payload: bytes) -> Callable[[], bytes]:
    """Return a function that writes the payload over a bare socket: the lower bound for any memcached lease."""
    connection = socket.create_connection(("127.0.0.1", port))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    command = b"set raw 0 0 %d\r\n%b\r\n" % (len(payload), payload)

    def trip() -> bytes:
        connection.sendall(command)
        return connection.recv(100)

    return trip


def peers(memcached_port: int) -> Iterator[tuple[str, Callable[[], object] | None]]:
    """Yield each lock library's name and an acquire-and-release function, or None if it is not installed."""
    try:
        from tooz import coordination
    except ImportError:
        yield "tooz on memcached", None
    else:
        coordinator = coordination.get_coordinator(f"memcached://127.0.0.1:{memcached_port}", b"bench")
        coordinator.start()
        lock = coordinator.get_lock(b"bench")
        yield "tooz on memcached", lambda: (lock.acquire(), lock.release())
        coordinator.stop()
    try:
        import redis
    except ImportError:
        yield "redis-py Lock", None
        return
    if not shutil.which("redis-server"):
        yield "redis-py Lock", None
        return
    with server("redis-server", "--port", "{port}", "--bind", "127.0.0.1", "--save", "") as port:
        client = redis.Redis(port=port)
        their = client.lock("bench", timeout=10)
        yield "redis-py Lock", lambda: (their.acquire(), their.release())
        client.close()


def free(register: Register, *names: str) -> None:
    """Create released records, to skip the one-lease wait that a freshly started store requires."""
    generation = register.generation(register.swap(f"\tbench-{secrets.token_hex(4)}", b"probe", None))
    opened = Record(fence=1, holder="bench", seq=1, ttl_ms=1, state=State.OPEN, store=generation).encode()
    assert None not in register.swap_many([Swap(name, opened, None) for name in names])


def unkept(register: Register) -> Candidate:
    """Return a candidate without a renewer thread, which would distort the measurements."""
    return Candidate(register, "bench", LeasePolicy(ttl=60), renew_with=lambda _register, _term: None)


def lease_rows(where: str, port: int) -> Iterator[Row]:
    """Measure acquire, renew, poll and release."""
    register = open_register(f"memcached://127.0.0.1:{port}")
    free(register, "bench")
    held: list[LeaseTerm] = [unkept(register).campaign()]
    payload = register.read("bench")
    assert payload is not None
    acquired: list[float] = []

    def take_over() -> None:
        held.pop().resign()
        standby = unkept(register)
        started = time.perf_counter()
        term = standby.attempt()
        acquired.append(time.perf_counter() - started)
        assert term
        held.append(term)

    owner = unkept(register)

    def cycle() -> None:
        if held:
            held.pop().resign()
        term = owner.attempt()
        assert term
        term.resign()

    trip = raw_round_trip(port, payload.data)
    times = interleaved(raw=trip, renew=lambda: held[-1].renew(), take_over=take_over)
    raw, renew, acquire = (seconds * 1e6 for seconds in (times["raw"], times["renew"], statistics.median(acquired)))
    yield f"{where}: raw memcached round trip", f"{raw:.0f} us", "1", ""
    yield f"{where}: renew / raw round trip", f"{renew:.0f} us", f"{renew / raw:.2f}", ""
    yield (f"{where}: acquire by a fresh standby / raw round trip", f"{acquire:.0f} us", f"{acquire / raw:.2f}", "")
    standby, term = unkept(register), held[-1]
    standby.attempt()
    polls = []
    for _ in range(ROUNDS):
        started = time.process_time()
        for _ in range(BATCH):
            standby._poll(polled=True)
        polls.append((time.process_time() - started) / BATCH * 1e6)
    poll = statistics.median(polls)
    yield f"{where}: CPU of a poll that finds no change", f"{poll:.1f} us", "", ""
    valid = interleaved(valid=lambda: term.valid, nothing=lambda: None)
    cost = (valid["valid"] - valid["nothing"]) * 1e9
    yield f"{where}: term.valid", f"{cost:.0f} ns", "", ""
    for name, theirs in peers(port):
        what = f"{where}: acquire + release / {name}"
        if theirs is None:
            yield what, "missing: not installed", "", "< 1"
            continue
        both = interleaved(ours=cycle, theirs=theirs)
        ratio = both["ours"] / both["theirs"]
        yield what, f"{both['ours'] * 1e6:.0f} us", f"{ratio:.2f}", "< 1"


def holding_rows(where: str, port: int) -> Iterator[Row]:
    """Measure the CPU use and the worst renewal delay of many leases, beside tooz at the same renewal rate."""
    register, policy = open_register(f"memcached://127.0.0.1:{port}"), LeasePolicy(ttl=LEASE_SECONDS)
    names = [f"bench-{number}" for number in range(LEASES)]
    free(register, *names)
    terms = [Candidate(register, name, policy).campaign() for name in names]
    time.sleep(policy.ttl)
    shares, late = [], []
    for _ in range(SAMPLES):
        started, cpu = time.monotonic(), time.process_time()
        time.sleep(SAMPLE_SECONDS)
        shares.append((time.process_time() - cpu) / (time.monotonic() - started))
        now = SystemClock().now()
        late.append(max(now - term.renew_at for term in terms))
    lost = sum(not term.valid for term in terms)
    for term in terms:
        term.resign()
    ours, theirs, latest = statistics.median(shares), tooz_heartbeat_cpu(port) / policy.renew_every, max(late)
    what = f"{where}: CPU of {LEASES:,} leases of {policy.ttl:g} s / tooz at the same renewal rate"
    yield what, f"{ours:.1%} of a core ({theirs:.1%})", f"{ours / theirs:.2f}", "<= 0.5"
    yield f"{where}: their worst renewal delay / ttl", f"{latest:.2f} s", f"{latest / policy.ttl:.3f}", "<= 0.1"
    yield f"{where}: leases lost out of {LEASES:,}", f"{lost}", f"{lost}", "<= 0"


def tooz_heartbeat_cpu(port: int) -> float:
    """Return the CPU seconds that tooz needs to renew `LEASES` locks once.

    Its locks get a long timeout, so that none expires if a heartbeat takes longer than our renewal interval.
    """
    from tooz import coordination

    coordinator = coordination.get_coordinator(f"memcached://127.0.0.1:{port}?lock_timeout=600", b"holder")
    coordinator.start()
    locks = [coordinator.get_lock(b"held-%d" % number) for number in range(LEASES)]
    assert all(lock.acquire(blocking=False) for lock in locks)
    samples = []
    for _ in range(SAMPLES):
        started = time.process_time()
        coordinator.heartbeat()
        samples.append(time.process_time() - started)
    coordinator.stop()
    return statistics.median(samples)


@contextlib.contextmanager
def without_warnings() -> Iterator[None]:
    """Keep the warnings about an intended fault out of the results."""
    logging.disable(logging.WARNING)
    try:
        yield
    finally:
        logging.disable(logging.NOTSET)


@without_warnings()
def refused_row() -> Row:
    """Measure the CPU use of 200 standby threads while the store refuses connections."""
    register, stop = f"memcached://127.0.0.1:{free_port()}", threading.Event()

    def stand_by() -> None:
        with contextlib.suppress(NotElected, StoreUnavailable):
            Candidate(open_register(register), "bench").campaign(stop=stop)

    threads = [threading.Thread(target=stand_by) for _ in range(sized(200, 3))]
    for thread in threads:
        thread.start()
    time.sleep(SAMPLE_SECONDS)
    shares = []
    for _ in range(SAMPLES):
        started, cpu = time.monotonic(), time.process_time()
        time.sleep(SAMPLE_SECONDS / 2)
        shares.append((time.process_time() - cpu) / (time.monotonic() - started))
    stop.set()
    for thread in threads:
        thread.join()
    share = statistics.median(shares)
    return "CPU of 200 standbys while the store is down", f"{share:.1%} of a core", "", ""


WORKER = """
import logging, sys
from politics import TokenWorker
from election.clock import SystemClock
logging.basicConfig(level=logging.ERROR)  # the takeovers are intended
class Worker(TokenWorker):
    group, iteration_length, sticky = sys.argv[3], 3600, True
    def on_elected(self, term):
        print(SystemClock().now(), flush=True)
    def perform(self, term):
        if sys.argv[4] == "running":
            term.lost.wait()
            term.check()
Worker(store=sys.argv[1], lease_ttl=float(sys.argv[2])).process()
"""


def takeover(
    store: str,
    ttl: float,
    strike: Callable[[subprocess.Popen[str]], object],
    group: str = "bench",
    *,
    running: bool = False,
    delay: float = 0.0,
) -> float:
    """Return the seconds from calling `strike` on the leader's process until its successor is elected.

    The leader is idle, unless its job is `running`. `delay` postpones the strike.

    Each call needs a new store or group. It kills two leaders, and after five crashes the job would not start again.
    """
    command = [sys.executable, "-c", WORKER, store, str(ttl), group, "running" if running else "idle"]
    workers = [subprocess.Popen(command, stdout=subprocess.PIPE, text=True) for _ in range(2)]
    try:
        read = _first_line(workers)
        leader, standby = (workers[0], workers[1]) if read is workers[0] else (workers[1], workers[0])
        time.sleep(min(ttl, SAMPLE_SECONDS) + delay)  # let the standby observe the lease
        failed_at = SystemClock().now()
        strike(leader)
        assert standby.stdout is not None
        return float(standby.stdout.readline()) - failed_at
    finally:
        for worker in workers:
            worker.kill()
            worker.wait()
            assert worker.stdout is not None
            worker.stdout.close()


def _first_line(workers: list[subprocess.Popen[str]]) -> subprocess.Popen[str]:
    import select

    ready, _, _ = select.select([worker.stdout for worker in workers], [], [])
    first = next(worker for worker in workers if worker.stdout in ready)
    assert first.stdout is not None
    first.stdout.readline()
    return first


def rows() -> Iterator[Row]:
    """Yield all rows. SC pins memcached and the client to the same core, and XC to different cores."""
    for where, cores in layouts():
        if cores is None:
            yield f"{where}: memcached and client pinned", "missing: cannot pin to these cores", "", ""
            continue
        with pinned(*cores) as move, memcached() as port:
            move()
            yield from lease_rows(where, port)
            yield from holding_rows(where, port)
    yield refused_row()
    yield from failover_rows()


def failover_rows() -> Iterator[Row]:
    """Measure the time until a standby leads, after a crash and after a handover."""
    with TemporaryDirectory() as directory:

        def store() -> str:
            return f"sqlite:///{Path(directory, secrets.token_hex(4))}.db"

        ttl = 2.0
        kills = [takeover(store(), ttl, lambda leader: leader.send_signal(signal.SIGKILL)) for _ in range(SAMPLES)]
        worst = max(kills)
        yield "takeover after idle SIGKILL, worst of 5 / lease_ttl", f"{worst:.2f} s", f"{worst / ttl:.2f}", "<= 1.3"
        ttl = sized(10.0, 2.0)
        delays = [ttl / 3 * number / SAMPLES for number in range(SAMPLES)]  # spread between two renewals
        kills = [takeover(store(), ttl, subprocess.Popen.kill, running=True, delay=delay) for delay in delays]
        median = statistics.median(kills)
        yield "takeover after mid-run SIGKILL / lease_ttl", f"{median:.2f} s", f"{median / ttl:.2f}", "<= 1.5"
        worst = max(kills)  # just after a renewal, the allowance for drift and a poll come on top
        yield "takeover after mid-run SIGKILL, worst of 5 / lease_ttl", f"{worst:.2f} s", f"{worst / ttl:.2f}", ""
        graceful = statistics.median(
            takeover(store(), 10.0, subprocess.Popen.terminate, running=True) for _ in range(SAMPLES)
        )
        yield "takeover after SIGTERM / lease_ttl", f"{graceful:.2f} s", f"{graceful / 10:.3f}", "< 0.05"
        times = []
        for _ in range(SAMPLES):
            url = store()
            resign = lambda _leader: ask_to_resign(open_register(url), "bench")  # noqa: B023, E731
            times.append(takeover(url, 10.0, resign, running=True))
        asked = statistics.median(times)
        yield "takeover after `resign` / lease_ttl", f"{asked:.2f} s", f"{asked / 10:.3f}", "< 0.05"
