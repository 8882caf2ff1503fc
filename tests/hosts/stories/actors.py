"""The users' programs: a provider, a client and a borrower. They use only the public API, so any release can run them.

A name is `HOST/NUMBER`. Each program writes what it does to the ledger, and takes its cues from stdin.
"""

import contextlib
import ctypes
import functools
import logging
import os
import select
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import discovery
from discovery import Registry
from discovery.errors import ConnectionLost, DiscoveryError, LoanLost
from tests.hosts.prefork import enter_namespace
from tests.hosts.stories.judge import LOAN_TTL_SECONDS, SOON_SECONDS
from tests.support.programs.token_worker import Diary, DiaryHandler, now
from tests.support.waiting import until

HEARTBEAT_SECONDS = 1.0
COMMAND = [sys.executable, "-c", f"import sys, {__name__} as actors; actors.main(*sys.argv[1:])"]
PRICES = "distributed://lab/Prices"
_CLONE_NEWNS, _MS_BIND = 0x20000, 0x1000


def provider(registry, write, name, home):
    """Serve `Prices`. The provider on the host `one` also owns both devices."""

    class Prices:
        def quote(self, call, seconds):
            write("ran", call=call)
            time.sleep(seconds)
            return name

    def check():
        is_healthy = not (home / "unhealthy").exists()
        write("health", healthy=is_healthy)
        return is_healthy

    if home.name == "one":
        registry.register("Printer", url="ipp://print.example.com/P1", device="P1", metadata={"owner": name})
        registry.register("Plotter", Prices(), device="A1", metadata={"owner": name})
    registry.register("Prices", Prices(), shared=True, check=check, check_interval=HEARTBEAT_SECONDS)
    write("ready")
    registry.serve_forever()


def client(registry, write, name, home):
    """Keep every proxy, and call them all at each cue. The cues are `BATCH` followed by one of these:

    - `SECONDS`: how long each call takes.
    - `lookup`: first get one more proxy for each provider.
    - `hear OWNER ADDRESS`: make no call, but wait for that owner's announcements.
    """
    proxies = []

    def call(batch, seconds, number):
        call = f"{batch}.{number}"
        write("called", call=call)
        try:
            write("ended", call=call, answer=proxies[number].quote(call, seconds), maybe_executed=True)
        except DiscoveryError as error:
            maybe_executed = isinstance(error, ConnectionLost) and error.maybe_executed
            write("ended", call=call, answer=None, maybe_executed=maybe_executed, error=repr(error))

    def call_all(batch, seconds):
        size = len(proxies)
        write("batch", batch=batch, size=size)
        with ThreadPoolExecutor(size) as pool:
            list(pool.map(functools.partial(call, batch, seconds), range(size)))
        write("batch ended", batch=batch)

    write("ready")
    for batch, argument, *owner in map(str.split, sys.stdin):
        if argument == "hear":
            wait_for_owner(registry, *owner)
            write("heard", batch=batch)
            continue
        if argument == "lookup":
            until(lambda: len(registry.services(("lab", "Prices", None, None))) == 2, "both providers")
            proxies += [registry.lookup(PRICES, timeout=SOON_SECONDS) for _ in range(2)]
            argument = "0"
        threading.Thread(target=call_all, args=(batch, float(argument)), daemon=True).start()


def borrower(registry, write, name, home, device):
    """Queue for a device, and stay in the block until the cue, even if the loan is lost. Then exit.

    With the cue `OWNER ADDRESS`, it leaves once it has heard of that owner at that address. A blank cue means now.
    """
    url = f"distributed://lab/{device}"
    until(lambda: registry.providers(url), url)  # so that a slow start does not count as a late loan
    loan = registry.borrow(url, ttl=LOAN_TTL_SECONDS, timeout=3600, holder=name)
    write("ready")
    with contextlib.suppress(LoanLost), loan:
        write("borrowed", device=device)
        claimed_until = 0.0
        while True:
            t = now()  # read first, so that a delay cannot extend the claim
            remaining = loan.remaining()
            if remaining and t + remaining > claimed_until + 1:
                claimed_until = t + remaining
                write("claim", until=claimed_until)
            if select.select([sys.stdin], [], [], 0.25)[0]:
                break
        if cue := sys.stdin.readline().split():
            wait_for_owner(registry, *cue)
        write("left", lost=loan.reason)


def wait_for_owner(registry, owner, address):
    """Wait until the registry lists both devices of an owner, and knows the owner's address."""

    def is_listed():
        urls = [each.service.url for each in registry.providers() if each.metadata.get("owner") == owner]
        return len(urls) == 2 and any(f"//{address}:" in url for url in urls)

    until(is_listed, f"the announcements of {owner} at {address}")


def use_boot_id(file):
    """Make this process read its host's boot ID from `file`."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(_CLONE_NEWNS) or libc.mount(bytes(file), b"/proc/sys/kernel/random/boot_id", None, _MS_BIND, None):
        raise OSError(ctypes.get_errno(), "cannot replace the boot ID")


def main(role, name, folder, store, *arguments):
    home = Path(folder, name.partition("/")[0])
    enter_namespace(home.name)
    use_boot_id(home / "boot_id")
    os.environ["XDG_STATE_HOME"] = str(home)
    os.environ["POLITICS_SHARED_KEY"] = "the key of the lab's hosts"
    logging.basicConfig(level=logging.INFO, handlers=[DiaryHandler(Diary(Path(folder, "log")), name)])
    write = functools.partial(Diary(Path(folder, "ledger")).write, name)
    write("started", role=role, packages=str(Path(discovery.__file__).parents[1]))
    program = {"provider": provider, "client": client, "borrower": borrower}[role]
    with Registry("lab", store=store or None, heartbeat=HEARTBEAT_SECONDS) as registry:
        program(registry, write, name, home, *arguments)
