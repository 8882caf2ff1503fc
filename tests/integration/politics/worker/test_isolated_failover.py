"""With `isolate_runs`, a run and its commands are dead before a successor is elected."""

import signal

import pytest

from politics import TokenWorker
from tests.support.applications import Applications
from tests.support.children import state_of
from tests.support.servers.proxy import Proxy
from tests.support.waiting import DEADLINE, until

APP = """
import ctypes, os, subprocess, sys
from politics import TokenWorker

def job():
    command = subprocess.Popen(["sh", "-c", "trap '' TERM; exec sleep 600"], process_group=0)
    with open("pids", "a") as file:
        print(os.getpid(), command.pid, file=file)
    while True:
        ctypes.PyDLL(None).sleep(600)  # holds the GIL

if __name__ == "__main__":
    TokenWorker(isolate_runs=True, grace=0.1, **%r).process(job)
"""


@pytest.mark.parametrize("fault", ["partition", "SIGSTOP", "SIGKILL", "SIGTERM", "SIGKILL with fast_failover"])
def test_run_is_dead_before_its_successor_is_elected(tmp_path, old_memcached, old_store, fault):
    options = {"group": tmp_path.name, "store": old_memcached.url, "lease_ttl": 4, "announce": False}
    if "fast_failover" in fault:  # the lease does not expire during the test
        options |= {"store": old_store, "lease_ttl": 2 * DEADLINE, "fast_failover": True}
    seen = []
    successor = TokenWorker(**options)
    with Applications(tmp_path) as apps, Proxy(old_memcached.port) as proxy:
        if fault == "partition":
            options["store"] = f"memcached://127.0.0.1:{proxy.port}"
        (tmp_path / "app.py").write_text(APP % options)
        leader = apps.start("app.py")
        apps.wait_for("pids", "\n")
        successor.on_elected = lambda _term: seen.append({state_of(int(pid)) for pid in apps.read("pids").split()})
        successor.start(lambda: None)
        try:
            if fault == "partition":
                proxy.requests.clear()
            else:
                leader.send_signal(signal.Signals[fault.split()[0]])
            assert until(lambda: seen)[0] == {"gone"}
            if "SIGKILL" not in fault:
                leader.send_signal(signal.SIGCONT)
                apps.wait_for("log", "interrupted")
                assert "crashed" not in apps.read("log")
        finally:
            successor.stop()
