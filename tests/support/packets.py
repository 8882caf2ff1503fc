"""Hand-made mDNS packets, for forged announcements and simulated hosts."""

import socket
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager

from zeroconf import DNSOutgoing, DNSText

from discovery.beacon.format import SERVICE_TYPE, pack, peek_name, txt_header
from discovery.beacon.timing import record_ttl_seconds

GROUP = ("224.0.0.251", 5353)


def announcement(
    name: str, properties: Mapping[str, str], period: float = 4.0, revision: int = 1, address: str = "192.0.2.1"
) -> bytes:
    """Return the TXT data of an announcement."""
    return txt_header(name, [address], period, revision) + pack(properties)


def packet(announcements: Iterable[bytes], period: float = 4.0) -> bytes:
    """Return one mDNS response that contains these announcements."""
    ttl = record_ttl_seconds(period)
    out = DNSOutgoing(0x8400)
    for text in announcements:
        out.add_answer_at_time(DNSText(f"{peek_name(text)}.{SERVICE_TYPE}", 16, 0x8001, ttl, text), 0)
    (data,) = out.packets()
    return data


@contextmanager
def sender(interface: str = "127.0.0.1") -> Iterator[socket.socket]:
    """Yield a socket that sends multicast through `interface`."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(interface))
        yield sock
