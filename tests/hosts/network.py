"""Several hosts on one machine: network namespaces, joined by a switch that can cut, drop and delay traffic.

Everything lives in the namespaces of one process, started with the `INSIDE` prefix. When that process exits for any
reason, the kernel kills its descendants and removes the hosts, links and mounts. The namespace names are private, so
any number of networks can run concurrently. Root is not required where user namespaces are enabled.

No host is on 192.0.2.0/24, because discovery finds the default route by looking up the route to 192.0.2.1.
"""

import contextlib
import heapq
import itertools
import os
import random
import selectors
import socket
import subprocess
import sys
import threading
import time
from dataclasses import dataclass

from tests.support.processes import ROOT

INSIDE = ["unshare", *([] if os.getuid() == 0 else ["--user", "--map-root-user"]), "--net", "--mount", "--pid"]
INSIDE += ["--mount-proc", "--fork", "--kill-child"]
_MOUNT_PRIVATE_NETNS = "mount -t tmpfs none /run && mkdir /run/netns"
_PROBE = f"{_MOUNT_PRIVATE_NETNS} && ip netns add probe && ip link add name a type veth peer name b netns probe"
NAMESPACE_HINT = (
    "run the tests as root, or enable user namespaces (sysctl -w user.max_user_namespaces=10000, and under AppArmor "
    "kernel.apparmor_restrict_unprivileged_userns=0), on Linux with iproute2 and util-linux"
)

# From linux/if_packet.h. PACKET_VNET_HDR forwards a frame's pending checksum and segmentation offloads with it.
# PACKET_IGNORE_OUTGOING stops a socket from receiving its own frames.
_SOL_PACKET, _VNET_HEADER, _IGNORE_OUTGOING = 263, 15, 23
_HEADER_BYTES = 10
_EVERY_PROTOCOL = 3


def require() -> None:
    """Raise `AssertionError` with advice if this system does not allow creating namespaces."""
    try:
        probe = subprocess.run([*INSIDE, "sh", "-c", _PROBE], capture_output=True, text=True)
        errors = probe.stderr.strip().splitlines()[-1:] if probe.returncode else []
    except OSError as exc:
        errors = [str(exc)]
    assert not errors, f"Cannot create network namespaces ({errors[0]}): {NAMESPACE_HINT}"


def inside(module: str, *arguments: str, seconds: float = 110) -> str:
    """Run a module in new namespaces, for at most `seconds`, and return its output.

    Raises:
        AssertionError: The module failed, or this system does not allow creating namespaces.
    """
    require()
    command = [*INSIDE, sys.executable, "-m", module, *arguments]
    environment = {name: value for name, value in os.environ.items() if name != "POLITICS_INTERFACES"}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=seconds)
    assert done.returncode == 0, done.stderr
    return done.stdout


@dataclass(frozen=True)
class Host:
    """A network namespace with one link to the switch."""

    name: str
    address: str
    port: socket.socket

    @property
    def within(self) -> list[str]:
        """The prefix that runs a command on this host, without changing its process ID."""
        return ["ip", "netns", "exec", self.name]


@dataclass
class Wire:
    """The link from one host to another. A frame takes `latency` seconds, plus `delay` on average."""

    cut: bool = False
    loss: float = 0.0
    delay: float = 0.0
    latency: float = 0.0


class Network:
    """The switch and its hosts. Only a process started with `INSIDE` may create one."""

    def __init__(self, rng: random.Random) -> None:
        self.hosts: dict[str, Host] = {}
        self._rng = rng
        self._wires: dict[tuple[str, str], Wire] = {}
        self._ports = selectors.DefaultSelector()
        assert os.getpid() == 1, "Refusing to change the real network. Start this process with INSIDE"
        subprocess.run(["sh", "-c", _MOUNT_PRIVATE_NETNS], check=True)

    def add(self, name: str) -> Host:
        """Add a host, with addresses counting from 198.51.100.1. Add all hosts before calling `start`."""
        number = len(self.hosts) + 1
        _ip(f"netns add {name}")
        _ip(f"link add name {name} type veth peer name eth0 address {_mac(number).hex(':')} netns {name}")
        _ip(f"-n {name} address add 198.51.100.{number}/24 dev eth0")
        for link in (f"-n {name} link set lo", f"-n {name} link set eth0", f"link set {name}"):
            _ip(f"{link} up")
        port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
        for option in (_VNET_HEADER, _IGNORE_OUTGOING):
            port.setsockopt(_SOL_PACKET, option, 1)
        port.bind((name, _EVERY_PROTOCOL))
        self._ports.register(port, selectors.EVENT_READ, name)
        for other in self.hosts:
            self._wires |= {(name, other): Wire(), (other, name): Wire()}
        self.hosts[name] = Host(name, f"198.51.100.{number}", port)
        return self.hosts[name]

    def connect(self, name: str) -> str:
        """Link this process directly to a host, bypassing the switch. Return the host's address on that link."""
        number = list(self.hosts).index(name) + 1
        subnet = 4 * number
        _ip(f"link add name own{number} type veth peer name own netns {name}")
        _ip(f"-n {name} address add 203.0.113.{subnet + 1}/30 dev own")
        _ip(f"address add 203.0.113.{subnet + 2}/30 dev own{number}")
        for link in ("link set lo", f"link set own{number}", f"-n {name} link set own"):
            _ip(f"{link} up")
        return f"203.0.113.{subnet + 1}"

    def wire(self, source: str, target: str) -> Wire:
        """Return the link in one direction, whose attributes inject faults."""
        return self._wires[source, target]

    def start(self) -> None:
        """Forward frames until this process exits."""
        threading.Thread(target=self._run, name="switch", daemon=True).start()

    def _run(self) -> None:
        late: list[tuple[float, int, socket.socket, bytes]] = []
        order = itertools.count()
        macs = {_mac(number): name for number, name in enumerate(self.hosts, 1)}
        while True:
            for key, _ in self._ports.select(max(0.0, late[0][0] - time.monotonic()) if late else None):
                frame = self.hosts[key.data].port.recv(1 << 17)
                known = macs.get(frame[_HEADER_BYTES : _HEADER_BYTES + 6])
                for target in [known] if known else macs.values():
                    wire = self._wires.get((key.data, target))
                    if wire is None or wire.cut or self._rng.random() < wire.loss:
                        continue
                    at = time.monotonic() + wire.latency + wire.delay * self._rng.uniform(0.5, 1.5)
                    heapq.heappush(late, (at, next(order), self.hosts[target].port, frame))
            while late and late[0][0] <= time.monotonic():
                _, _, port, frame = heapq.heappop(late)
                with contextlib.suppress(OSError):  # a real switch also drops frames when its buffer is full
                    port.send(frame)


def _mac(number: int) -> bytes:
    return bytes([2, 0, 0, 0, 0, number])


def _ip(command: str) -> None:
    subprocess.run(["ip", *command.split()], check=True)
