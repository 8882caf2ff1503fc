"""Third-party DNS-SD browsers on another host."""

import json
import re
import socket

import pytest

from tests.hosts.network import inside

pytestmark = pytest.mark.nightly


def test_avahi_and_zeroconf_list_a_service_until_it_stops() -> None:
    seen = json.loads(inside("tests.hosts.browsers"))
    host = socket.gethostname().partition(".")[0]
    name = f"Stock on {host[:24]} ({seen['pid']})"
    assert re.sub(r"\\(\d{3})", lambda escaped: chr(int(escaped[1])), seen["name"]) == name
    assert seen["added"] == f"{name}._politics._tcp.local."
    assert re.fullmatch(re.escape(host[:50]) + r"-[0-9a-f]{8}\.local", seen["host"])
    assert (seen["address"], seen["port"]) == ("198.51.100.1", seen["served"])
    assert seen["listed"] == 1
    assert max(seen["gone"].values()) < 30, seen
