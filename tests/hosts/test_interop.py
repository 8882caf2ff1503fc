"""mDNS between hosts, with Avahi and with released versions."""

import json

import pytest

from tests.hosts.network import inside
from tests.released import unpack

pytestmark = pytest.mark.nightly


def test_avahi_and_released_versions_interoperate_in_both_directions(tmp_path):
    released = [str(unpack(release, tmp_path / release)) for release in ("0.2.0", "0.3.0.dev0")]
    seen = json.loads(inside("tests.hosts.interop", *released))
    assert seen["avahi"] == ["198.51.100.1", "8080", '"path=/"']  # not the address of the host's other interface
    assert seen["browsed"] == "Printer 198.51.100.2 631 ipp/print"
    assert seen["events"] == [["added 0", "changed 1", "removed 1"]] * 8
