"""Emulate a large network by sending the mDNS packets of many hosts from one process, with realistic timing."""

import heapq
import itertools
import random
import secrets
import select
import socket
import sys
import time
from collections.abc import Iterator

from discovery.beacon import HEARTBEAT_SECONDS, new_name
from discovery.beacon.timing import next_heartbeat_seconds, reply_cooldown_seconds, reply_window_seconds
from tests.support.packets import GROUP, announcement, packet, sender

ANNOUNCEMENTS_PER_PACKET, PACKET_GAP_SECONDS = 6, 0.03
"""Announcements per packet and seconds between packets, as in a real beacon."""


class Machine:
    """One emulated host: its packets and its reply state."""

    def __init__(self, services: int, pace: float) -> None:
        host, names = f"machine-{secrets.token_hex(4)}", [new_name("service") for _ in range(services)]
        about = {"host": host, "url": f"remote://{host}:7000/{secrets.token_hex(16)}", "description": "a service"}
        announcements = [announcement(name, about | {"name": name[-4:]}, pace) for name in names]
        self.packets = [
            packet(announcements[start : start + ANNOUNCEMENTS_PER_PACKET], pace)
            for start in range(0, services, ANNOUNCEMENTS_PER_PACKET)
        ]
        self.asked = self.answering = False


class Crowd:
    """The machines, and the packets that they are due to send."""

    def __init__(self, machines: int, services: int) -> None:
        self.total = machines * services
        self.pace = HEARTBEAT_SECONDS
        for _ in range(100):
            self.pace = next_heartbeat_seconds(self.pace, HEARTBEAT_SECONDS, self.total)
        self.machines = [Machine(services, self.pace) for _ in range(machines)]
        self.order = itertools.count()
        self.due: list[tuple[float, int, str, Machine]] = []
        self.asked_at: dict[bytes, float] = {}
        for machine in self.machines:
            self.later(random.uniform(0, self.pace), "beat", machine)

    def later(self, seconds: float, what: str, machine: Machine) -> None:
        """Schedule a "beat", an "answer", or the packet whose number is `what`."""
        heapq.heappush(self.due, (time.monotonic() + seconds, next(self.order), what, machine))

    def receive_query(self, sender_name: bytes) -> None:
        """Make every machine answer, each after its own random delay."""
        if time.monotonic() - self.asked_at.get(sender_name, -1.0) < 0.8:  # zeroconf ignores such a repetition
            return
        for machine in self.machines:
            machine.asked = True
            if not machine.answering:
                machine.answering = True
                self.later(random.uniform(0, reply_window_seconds(self.total)), "answer", machine)
        self.asked_at[sender_name] = time.monotonic()

    def send_next(self, out: socket.socket) -> None:
        """Send the packet that is due first, and schedule what follows it."""
        _, _, what, machine = heapq.heappop(self.due)
        if what == "beat":
            self.later(self.pace, "beat", machine)
        if what == "answer":
            machine.answering = machine.asked
            if not machine.asked:
                return
            machine.asked = False
            self.later(reply_cooldown_seconds(self.total), "answer", machine)
        number = int(what) if what.isdigit() else 0
        out.sendto(machine.packets[number], GROUP)
        if number + 1 < len(machine.packets):
            self.later(PACKET_GAP_SECONDS, str(number + 1), machine)


def run(machines: int, services: int) -> None:
    """Send heartbeats and reply to queries for all hosts until killed."""
    crowd = Crowd(machines, services)
    with sender() as out, _listener() as queries:
        print(f"{crowd.pace:g}", flush=True)
        while True:
            if select.select([queries], [], [], max(0.0, crowd.due[0][0] - time.monotonic()))[0]:
                for name in _query_senders(queries.recv(9000)):
                    crowd.receive_query(name)
            while crowd.due[0][0] <= time.monotonic():
                crowd.send_next(out)


def _query_senders(data: bytes) -> Iterator[bytes]:
    """Yield the sender name of a query: an empty kind followed by sixteen digits."""
    start = data.find(b"\x11-")
    if start >= 0:
        yield data[start + 1 : start + 18]


def _listener() -> socket.socket:
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    for option in (socket.SO_REUSEADDR, socket.SO_REUSEPORT):
        sock.setsockopt(socket.SOL_SOCKET, option, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
    sock.bind(("", GROUP[1]))
    member = socket.inet_aton(GROUP[0]) + socket.inet_aton("127.0.0.1")
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, member)
    return sock


if __name__ == "__main__":
    run(int(sys.argv[1]), int(sys.argv[2]))
