"""Failover on a real API server, beside `kubernetes.leaderelection` with its lease of 10 s, deadline 7 s and retry 2 s.

Each figure is the worst of three groups of two processes. Requests are counted by a proxy.
"""

import contextlib
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tests.bench import sized
from tests.bench.election import Row
from tests.support.processes import running
from tests.support.servers.kubernetes import KUBERNETES_BIN, Kubernetes
from tests.support.servers.proxy import Proxy
from tests.support.waiting import until

TTL, GROUPS, COUNT_SECONDS = sized((10, 3, 30), (3, 1, 0.5))


class Group:
    """A leader and a standby, which connects through `standby_kubeconfig`."""

    def __init__(self, stack, library, name, directory, kubeconfig, standby_kubeconfig):
        self.path = directory / name
        self.path.touch()
        self._command = sys.executable, "-m", "tests.bench._kubernetes_worker", library
        self._stack, self._standby_kubeconfig = stack, standby_kubeconfig
        self.leader = self._start(kubeconfig).popen

    def _start(self, kubeconfig):
        return self._stack.enter_context(running(*self._command, kubeconfig, self.path.name, self.path))

    def start_standby(self):
        until(lambda: self.work_of(self.leader))
        self.standby_process = self._start(self._standby_kubeconfig)
        self.standby = self.standby_process.popen

    def work_of(self, process):
        """Return the times at which a process worked."""
        lines = (line.split() for line in self.path.read_text().split("\n")[:-1])
        return [float(at) for pid, at in lines if int(pid) == process.pid]


@contextlib.contextmanager
def groups(cluster, library, label, standby_endpoint=""):
    """Start the groups, and yield them once the standbys have had time to see their leaders."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        # The official client needs `update`, which the Role of politics lacks.
        configs = cluster.api.admin_kubeconfig, cluster.api.write_kubeconfig("admin", endpoint=standby_endpoint)
        started = [Group(stack, library, f"{library}-{label}-{n}", Path(directory), *configs) for n in range(GROUPS)]
        for group in started:
            group.start_standby()
        for group in started:
            group.standby_process.line("started")
        time.sleep(TTL / 2)
        yield started


def takeover_seconds(started, number):
    """Send each leader a signal, and return the longest time until its standby works."""
    sent = []
    for group in started:
        sent.append(time.monotonic())
        group.leader.send_signal(number)
        time.sleep(1.1)  # so that the groups are at different points between renewals
    return max(until(lambda g=g: g.work_of(g.standby))[0] - at for g, at in zip(started, sent, strict=True))


def overlap_seconds(started):
    """Resume the paused leaders, and return the longest time that one of them works beside its successor."""
    for group in started:
        group.leader.send_signal(signal.SIGCONT)
    time.sleep(1.2 * TTL)
    late = []
    for group in started:
        successor = group.work_of(group.standby)[0]
        late.append([at for at in group.work_of(group.leader) if at > successor])
    return max(0.01 + times[-1] - times[0] if times else 0.0 for times in late)


def measure(cluster, library):
    """Return the takeover times after SIGTERM and SIGKILL, the overlap after a pause, and a standby's request rate."""
    # Only this part uses the proxy, because `kubectl proxy` delays watch events by up to 0.2 s.
    with Proxy(cluster.port) as proxy, groups(cluster, library, "idle", f"http://127.0.0.1:{proxy.port}"):
        before = proxy.sent(b" HTTP/1.1\r\n")
        time.sleep(COUNT_SECONDS)
        rate = (proxy.sent(b" HTTP/1.1\r\n") - before) / COUNT_SECONDS / GROUPS
    with groups(cluster, library, "term") as started:
        terminated = takeover_seconds(started, signal.SIGTERM)
    with groups(cluster, library, "kill") as started:
        killed = takeover_seconds(started, signal.SIGKILL)
    with groups(cluster, library, "pause") as started:
        takeover_seconds(started, signal.SIGSTOP)
        return terminated, killed, overlap_seconds(started), rate


def rows() -> Iterator[Row]:
    """Yield one row for each figure."""
    if not KUBERNETES_BIN:
        yield "Kubernetes: failover", "missing: kube-apiserver (install micromamba)", "", ""
        return
    with Kubernetes(proxy_user="admin") as cluster:
        results = measure(cluster, "politics"), measure(cluster, "official")
    figures = [
        ("takeover after SIGTERM / lease", "s", TTL, "<= 0.01"),
        ("takeover after mid-run SIGKILL / lease", "s", TTL, "<= 1.6"),
        ("two leaders after a pause / lease", "s", TTL, "<= 0"),
        ("requests per second from a standby", "per s", 1, "<= 1"),
    ]
    for (what, unit, scale, aim), ours, official in zip(figures, *results, strict=True):
        figure = f"{ours:.2f} {unit} (kubernetes.leaderelection: {official:.2f})"
        yield f"Kubernetes: {what}", figure, f"{ours / scale:.3f}", aim
