"""Finds out whether this host passes multicast on loopback. Some containers do not."""

import functools
import os
import socket

MDNS_GROUP = "224.0.0.251"
MDNS_PORT = 5353
PROBE_TIMEOUT_SECONDS = 1.0


@functools.cache
def loopback_passes_multicast() -> bool:
    """Send an empty mDNS query to ourselves. It uses none of our code, so a bug there cannot skip its own tests."""
    loopback = socket.inet_aton("127.0.0.1")
    empty_query = os.urandom(2) + bytes(10)  # a DNS header with a random ID and no questions
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.settimeout(PROBE_TIMEOUT_SECONDS)
        try:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            probe.bind((MDNS_GROUP, MDNS_PORT))
            probe.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(MDNS_GROUP) + loopback)
            probe.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, loopback)
            probe.sendto(empty_query, (MDNS_GROUP, MDNS_PORT))
            while probe.recv(len(empty_query)) != empty_query:
                pass  # another program's packet
        except OSError:
            return False
    return True
