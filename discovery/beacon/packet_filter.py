"""A packet filter between zeroconf and its sockets.

zeroconf accepts any packet that reaches port 5353 and does not tell its listeners who sent it. It does get its
transports from the event loop, so the beacon's loop hands it a `FilteredTransport`.
"""

import asyncio
import contextlib
import socket
import struct
import sys
from collections.abc import Callable
from typing import Any

from discovery.beacon.error_hints import PORT
from discovery.beacon.links import GROUPS, MdnsLink

MAX_PACKET_BYTES = 9000  # RFC 6762, section 17
RECEIVE_BUFFER_BYTES = 1 << 20  # the kernel may grant less
READ_BATCH_PACKETS = 50
UNICAST_PACKETS_PER_SECOND = 100
"""Limit on unicast replies, so that queries with a spoofed source cannot flood a host."""

_LINUX = sys.platform == "linux"
_ANCILLARY_BYTES = 64

# Linux-only socket options
_IP_PKTINFO = 8
_IP_MULTICAST_ALL = 49
_SO_BINDTODEVICE = 25

# The flags of a DNS header
_RESPONSE_FLAG = 0x8000
_OPCODE_MASK = 0x7800
_RESPONSE_CODE_MASK = 0x000F
_MUST_BE_ZERO = _OPCODE_MASK | _RESPONSE_CODE_MASK  # RFC 6762, sections 18.3 and 18.11


class FilteredTransport(asyncio.DatagramTransport):
    """Accepts multicast from one interface and queries from on-link hosts, and never sends off-link.

    No router forwards the mDNS group, so multicast is accepted from any source address (RFC 6762, section 11). That
    takes the packet's destination, which we only get on Linux. Elsewhere every sender must be on-link.

    Args:
        on_packet: called with zeroconf's protocol, an accepted packet and its sender.
        on_error: called when a send fails.
    """

    def __init__(
        self,
        sock: socket.socket,
        protocol: asyncio.DatagramProtocol,
        link: MdnsLink,
        on_packet: Callable[[asyncio.DatagramProtocol, bytes, Any], object],
        on_error: Callable[[OSError], object],
    ) -> None:
        super().__init__({"socket": sock})
        self._sock = sock
        self._protocol = protocol
        self._link = link
        self._on_packet = on_packet
        self._on_error = on_error
        self._loop = asyncio.get_running_loop()
        self._reading = False
        self._window_ends = 0.0  # when `_can_unicast` refills the budget
        self._unicast_budget = 0  # the packets left until then; `sendto` spends them
        group = socket.inet_pton(sock.family, GROUPS[link.version])
        index = struct.pack("@i", link.number)
        # The first and last field of the in_pktinfo or in6_pktinfo of a multicast packet on this interface.
        self._pktinfo = (index, group) if link.version == 4 else (group, index)

    def start(self) -> None:
        """Configure the socket and start reading. Raises `OSError`."""
        self._sock.setblocking(False)
        self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        if self._link.version == 4:  # RFC 6762, section 11; zeroconf only sets this for multicast
            self._sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, 255)
        else:
            self._sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, 255)
        if _LINUX:
            _pin_to_interface(self._sock, self._link)
        self._loop.add_reader(self._sock, self._read)
        self._reading = True

    def sendto(self, data: Any, addr: Any = None) -> None:
        """Send a packet to the mDNS group or, within the rate limit, to an on-link host."""
        if addr[0] != GROUPS[self._link.version]:
            if not (self._link.is_on_link(addr[0]) and self._can_unicast()):
                return
            self._unicast_budget -= 1
        try:
            self._sock.sendto(data, addr)
        except OSError as exc:
            self._on_error(exc)

    def close(self) -> None:
        """Close the socket. Idempotent."""
        if self._reading:
            self._reading = False
            self._loop.remove_reader(self._sock)
        self._sock.close()

    def _can_unicast(self) -> bool:
        """Refill the budget if its second is over, and return whether any of it is left."""
        now = self._loop.time()
        if now >= self._window_ends:
            self._window_ends = now + 1
            self._unicast_budget = UNICAST_PACKETS_PER_SECOND
        return self._unicast_budget > 0

    def _read(self) -> None:
        for _ in range(READ_BATCH_PACKETS):
            try:
                data, sender, is_multicast = self._receive()
            except OSError:  # drained, or the interface is gone
                return
            if self._accepts(data, sender, is_multicast):
                self._on_packet(self._protocol, data, sender)

    def _receive(self) -> tuple[bytes, Any, bool]:
        """Return a packet, its sender, and whether it was multicast on this interface."""
        if not _LINUX:
            data, sender = self._sock.recvfrom(MAX_PACKET_BYTES)
            return data, sender, self._link.is_on_link(sender[0])
        data, ancillary, _, sender = self._sock.recvmsg(MAX_PACKET_BYTES, _ANCILLARY_BYTES)
        if not ancillary:
            return data, sender, False
        _, _, pktinfo = ancillary[0]
        first_field, last_field = self._pktinfo
        is_multicast = pktinfo.startswith(first_field) and pktinfo.endswith(last_field)
        return data, sender, is_multicast

    def _accepts(self, data: bytes, sender: Any, is_multicast: bool) -> bool:
        flags = int.from_bytes(data[2:4])
        if flags & _MUST_BE_ZERO:
            return False
        if flags & _RESPONSE_FLAG:
            return is_multicast
        needs_unicast_reply = sender[1] != PORT
        if needs_unicast_reply and not self._can_unicast():  # don't build a reply that would be dropped
            return False
        return is_multicast or self._link.is_on_link(sender[0])


def _pin_to_interface(sock: socket.socket, link: MdnsLink) -> None:
    """Make Linux report each packet's destination, and deliver only the packets of this interface."""
    if link.version == 6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
    if sock.getsockname()[0] == "0.0.0.0":
        # zeroconf joins the group by address, which picks the wrong interface when two share one.
        with contextlib.suppress(OSError):  # normally already a member
            membership = socket.inet_aton(GROUPS[4]) + struct.pack("@4xi", link.number)  # an ip_mreqn, with no address
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
    # Never clear IP_MULTICAST_ALL on a socket that is not bound to a device: Linux would then hand its packets to any
    # socket in the SO_REUSEPORT group.
    with contextlib.suppress(OSError):  # needs CAP_NET_RAW before Linux 5.7
        sock.setsockopt(socket.SOL_SOCKET, _SO_BINDTODEVICE, link.name.encode())
        sock.setsockopt(socket.IPPROTO_IP, _IP_MULTICAST_ALL, 0)
