"""700 services from four processes, and a flood of announcements from an untrusted client.

These need a private network. On the shared loopback interface they would slow down the heartbeats of other tests.
"""

import secrets
import subprocess
import sys
import tempfile
from pathlib import Path

from discovery import Beacon, Registry
from tests.support.processes import crowd
from tests.support.waiting import DEADLINE, until

LOOPBACK = ["127.0.0.1"]
PROCESSES, SERVICES_PER_PROCESS = 4, 175
FLOOD_SIZE = 500
MEMBER = """
import os, resource, sys, threading
from discovery import Registry
def run(app, path, many, each):
    mine = Registry(f"{app}_{os.getpid()}", interfaces=["127.0.0.1"])
    watch, seen = mine.watch(), set()
    for n in range(each):
        mine.register(f"Service{n}", url=f"http://192.0.2.1:{n}", description="one of many", shared=True)
    while len(seen) < many * each:
        change = watch.get(60)
        if change.kind == "added" and change.service.app.startswith(app):
            seen.add(change.service[:2])
    with open(f"{path}/{os.getpid()}.part", "w") as file:
        file.write(f"{len(seen)} {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024}")
    os.rename(file.name, f"{path}/{os.getpid()}.report")
    threading.Event().wait()  # keep announcing until the others are done
"""


def check_seven_hundred_services(tmp_path: Path) -> None:
    """Check that all four processes discover every service, in bounded memory."""
    code = MEMBER.replace("many, each)", f"many={PROCESSES}, each={SERVICES_PER_PROCESS})")
    with crowd(code, f"app{secrets.token_hex(4)}", str(tmp_path)) as members:
        for _ in range(PROCESSES):
            members.start()
        until(lambda: len(list(tmp_path.glob("*.report"))) == PROCESSES, 60)
        assert len(members.running()) == PROCESSES
    reports = [tuple(map(int, path.read_text().split())) for path in tmp_path.glob("*.report")]
    assert [seen for seen, _ in reports] == [PROCESSES * SERVICES_PER_PROCESS] * PROCESSES
    assert max(megabytes for _, megabytes in reports) < 150, reports


def check_flood() -> None:
    """Check that a known service can still be looked up during a flood."""
    app = f"app{secrets.token_hex(4)}"
    with (
        Registry(app, interfaces=LOOPBACK) as owner,
        Registry(interfaces=LOOPBACK) as other,
        Registry(interfaces=LOOPBACK, secret="ours") as guarded,
        Beacon(LOOPBACK) as beacon,
    ):
        url = owner.register("Echo", url="http://192.0.2.1")
        assert other.lookup(url, timeout=DEADLINE) == "http://192.0.2.1"
        for number in range(FLOOD_SIZE):
            beacon.announce(
                "service", {"app": "flood", "name": f"n{number}", "url": "remote://192.0.2.1:1/x", "n": "0"}
            )
        until(lambda: len(other.providers()) > FLOOD_SIZE * 0.65)
        assert other.services(("flood", None, None, None)) == []
        assert other.lookup(url, timeout=0) == "http://192.0.2.1"
        until(lambda: guarded.refused > FLOOD_SIZE * 0.65)
        assert guarded.services() == []


if __name__ == "__main__":
    subprocess.run(["ip", "link", "set", "lo", "up", "multicast", "on"], check=True)
    if sys.argv[1] == "flood":
        check_flood()
    else:
        with tempfile.TemporaryDirectory() as directory:
            check_seven_hundred_services(Path(directory))
