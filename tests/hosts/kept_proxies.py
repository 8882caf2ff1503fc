"""A provider moves, fails its health check, recovers and freezes. Prints as JSON what its clients' proxies then did.

With `renumbered`, its host gets a new address. With `late`, it starts on the clients' host before that has an address,
so its old address, which is loopback, goes on working.
"""

import asyncio
import contextlib
import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from discovery import Registry
from discovery.errors import ConnectionLost
from discovery.registry.client import hangs
from tests.hosts.changing_hosts import CLIENT, FIRST, REMOTE, SECOND, provider, set_address, two_hosts
from tests.support.processes import suspend
from tests.support.waiting import DEADLINE, SOON, until

URL = "distributed://shop/Prices"
PROVIDER = """
import os, sys, threading
from discovery import Registry
store, name, broken = sys.argv[1:]
class Prices:
    def who(self):
        return name
    def hang(self, label):
        print("running", label, flush=True)
        threading.Event().wait()
    def pages(self):
        yield from range(10**9)
registry = Registry("shop", store=store, heartbeat=1.5)
registry.register("Prices", Prices(), shared=True, check=lambda: not os.path.exists(broken), check_interval=0.1)
print("ready", flush=True)
registry.serve_forever()
"""


def outcome(future):
    try:
        return future.result(DEADLINE / 2)
    except ConnectionLost:
        return "lost"
    except TimeoutError:
        return "still waiting"


def read_all(pages):
    for _ in pages:
        pass


def main(store, move, stack):
    hangs.HANG_SECONDS = 0.0  # leaves the registry's `timeout`
    broken = Path(os.environ["XDG_STATE_HOME"], "broken")
    host = REMOTE if move == "renumbered" else ()
    if move == "renumbered":
        set_address(CLIENT)
        set_address(FIRST, on=REMOTE)
    moved = stack.enter_context(provider(PROVIDER, store, "moved", str(broken), on=host))
    threads = ThreadPoolExecutor(10)

    # Each registry has its own connections, so the other calls do not use up those of `rare`.
    busy, rare, impatient = (
        stack.enter_context(Registry(store=store, heartbeat=1.5, timeout=timeout)) for timeout in (None, None, SOON / 2)
    )
    checked, waiting = (busy.lookup(URL, timeout=DEADLINE) for _ in range(2))
    async_checked, async_waiting = (asyncio.run(busy.alookup(URL)) for _ in range(2))
    idle = rare.lookup(URL, timeout=DEADLINE)
    streaming = impatient.lookup(URL, timeout=DEADLINE)
    calls = {"call from before the move": threads.submit(busy.lookup(URL).hang, "early")}
    moved.line("running early")

    set_address(SECOND, on=host)
    for registry in (busy, rare, impatient):
        until(lambda registry=registry: any(SECOND in service.url for service in registry.services()))
    assert {checked.who(), asyncio.run(async_checked.who()), idle.who()} == {"moved"}

    stack.enter_context(provider(PROVIDER, store, "healthy", "", on=host))
    broken.touch()
    until(lambda: sorted(bool(each.unhealthy) for each in busy.providers()) == [False, True])
    results = {"unhealthy": checked.who(), "unhealthy, async": asyncio.run(async_checked.who())}
    broken.unlink()
    until(lambda: len(busy.services()) == len(rare.services()) == len(impatient.services()) == 2)

    calls["call"] = threads.submit(waiting.hang, "sync")
    calls["async call"] = threads.submit(asyncio.run, async_waiting.hang("async"))
    moved.line("running sync")
    moved.line("running async")
    assert idle.who() == streaming.who() == "moved"
    pages = streaming.pages()
    suspend(moved.popen)
    calls["generator"] = threads.submit(read_all, pages)
    until(lambda: len(rare.services()) == 1 and not rare._client._pool.idle_servers())
    calls["idle connection"] = threads.submit(idle.who)
    return results | {name: outcome(call) for name, call in calls.items()}


if __name__ == "__main__":
    with two_hosts() as store, contextlib.ExitStack() as stack:
        print(json.dumps(main(store, sys.argv[1], stack)))
