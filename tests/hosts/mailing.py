"""Three hosts mail a Django table through a restart of its database, a flaky API, a deployment and a bug.

    python -m tests.hosts.mailing FOLDER STORE status|dashboard [OLD_PACKAGES]

It must be started by `network.inside`. The operator does only what `politics status` or the dashboard offers, and the
mails are in the file `mails`. With the path of an older release's packages, the first host runs that release.
"""

import json
import os
import random
import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from tests.hosts.kinds import KINDS, Server
from tests.hosts.network import Network
from tests.support.browser import chromium
from tests.support.dashboard import TOKEN, confirm, dashboard, group_of
from tests.support.waiting import until

HOSTS = ("host1", "host2", "host3")
APP = Path(__file__).with_name("mailing_app.py")
JOB = "shop/mail"
CUSTOMERS = 600
WITHOUT_NAME = 480
WAIT_SECONDS = 240


class Shop:
    """The servers, the three hosts and their operator."""

    def __init__(self, folder: Path, store: str, interface: str, old_packages: str) -> None:
        self._folder = folder
        self._old_packages = old_packages
        self._repair = self._press_retry if interface == "dashboard" else self._run_advised_command
        self._network = Network(random.Random(0))
        for name in ("store", *HOSTS):
            self._network.add(name)
        self._direct_address = self._network.connect("store")
        self._network.start()
        servers = {kind: self._start_server(kind) for kind in {"postgresql", store}}
        self.database = servers["postgresql"]
        address = self._network.hosts["store"].address
        self._environment = os.environ | {
            "DATABASE_URL": KINDS["postgresql"].url.format(f"{address}:{self.database.port}"),
            "POLITICS_STORE": KINDS[store].url.format(f"{address}:{servers[store].port}"),
            "IS_FIXED": "",
            "COLUMNS": "300",
        }
        self._direct_url = KINDS[store].url.format(f"{self._direct_address}:{servers[store].port}")
        assert self._start(HOSTS[-1], "-P", APP, "create").wait() == 0
        self._workers = {HOSTS[0]: self._start_worker(HOSTS[0])}
        self.wait_for_mails(1)  # so the first host begins the run
        self._workers |= {name: self._start_worker(name) for name in HOSTS[1:]}

    def _start_server(self, kind: str) -> Server:
        host = self._network.hosts["store"]
        (self._folder / kind).mkdir()
        server = KINDS[kind].make(host.within, host.address, self._direct_address, self._folder / kind)
        server.start()
        return server

    def _start(self, host: str, *words: object, **options) -> subprocess.Popen[str]:
        command = [*self._network.hosts[host].within, sys.executable, *map(str, words)]
        return subprocess.Popen(command, cwd=self._folder, text=True, **({"env": self._environment} | options))

    def _start_worker(self, host: str) -> subprocess.Popen[str]:
        environment = self._environment
        if host == HOSTS[0] and self._old_packages:
            environment = environment | {"PYTHONPATH": self._old_packages}
        return self._start(host, "-P", APP, env=environment)

    def _politics(self, *words: str) -> str:
        return self._start(HOSTS[-1], "-m", "politics", *words, stdout=subprocess.PIPE).communicate()[0]

    def _count_mails(self) -> int:
        mails = self._folder / "mails"
        return len(mails.read_text().splitlines()) if mails.exists() else 0

    def _has_given_up(self) -> bool:
        rows = json.loads(self._politics("status", JOB, "--json") or "[]")
        is_over = any(row.get("work") == "failed" and "retry_ms" not in row and "trigger" not in row for row in rows)
        return is_over and bool(rows[0]["problems"])

    def _watch(self, is_reached: Callable[[], bool], what: str) -> None:
        """Wait, and repair a run that has given up. Only an older release does so without the bug."""

        def check() -> bool:
            if is_reached():
                return True
            is_at_the_bug = self._count_mails() >= WITHOUT_NAME - 1 and not self._environment["IS_FIXED"]
            if self._old_packages and not is_at_the_bug and self._has_given_up():
                self._repair()
            return False

        until(check, what, WAIT_SECONDS)

    def wait_for_mails(self, count: int) -> None:
        self._watch(lambda: self._count_mails() >= count, f"{count} mails")

    def deploy(self, *, is_fixed: bool) -> None:
        self._environment["IS_FIXED"] = "yes" * is_fixed
        for host, worker in self._workers.items():
            worker.terminate()
            worker.wait(WAIT_SECONDS)
            self._workers[host] = self._start_worker(host)

    def fix_the_bug(self) -> None:
        until(self._has_given_up, "the run to give up", WAIT_SECONDS)
        # An older release runs a retry's later attempts as a backfill, whose error is only in the history.
        command = "history" if self._old_packages else "status"
        until(lambda: "AttributeError" in self._politics(command, JOB), "the error")
        self.deploy(is_fixed=True)
        self._repair()
        self._watch(lambda: self._politics("status", JOB, "--check").startswith("OK"), "a healthy job")

    def _run_advised_command(self) -> None:
        advice = re.search(r"to repair:\s+politics (.*)", self._politics("status", JOB))
        assert advice
        self._politics(*shlex.split(advice[1]), "--wait", "0")

    def _press_retry(self) -> None:
        settings = {"POLITICS_STORE": self._direct_url, "POLITICS_TOKEN": TOKEN}
        with dashboard("--port", 0, **settings) as (_, url), chromium() as browser:
            page = browser.new_page()
            page.goto(url)
            job = group_of(page, JOB)
            job.locator("summary").click()
            job.get_by_role("button", name=f"Retry ({CUSTOMERS - WITHOUT_NAME + 1} items left)").click()
            confirm(page)


def play(folder: str, store: str, interface: str, old_packages: str = "") -> None:
    """Play the story. Its processes end with this one."""
    shop = Shop(Path(folder), store, interface, old_packages)
    shop.wait_for_mails(110)
    shop.database.restart()
    shop.wait_for_mails(260)
    shop.deploy(is_fixed=False)
    shop.wait_for_mails(WITHOUT_NAME - 1)
    shop.fix_the_bug()


if __name__ == "__main__":
    play(*sys.argv[1:])
