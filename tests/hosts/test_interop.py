"""mDNS between hosts, with Avahi and with the previous release."""

import json

import pytest

from tests.hosts.network import inside
from tests.released import PREVIOUS, packages_of

pytestmark = pytest.mark.nightly


def test_avahi_and_the_previous_release_interoperate_in_both_directions():
    seen = json.loads(inside("tests.hosts.interop", str(packages_of(PREVIOUS))))
    assert seen["avahi"] == ["198.51.100.1", "8080", '"path=/"']  # not the address of the host's other interface
    assert seen["browsed"] == "Printer 198.51.100.2 631 ipp/print"
    assert seen["events"] == [["added 0", "changed 1", "removed 1"]] * 4
