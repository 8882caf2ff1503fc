"""Hundreds of services, on a network that nobody else uses."""

import pytest

from tests.hosts.network import inside


@pytest.mark.parametrize("what", ["seven hundred services", "flood"])
def test_everybody_hears_hundreds_and_a_flood_of_names_harms_nobody(what: str) -> None:
    """Four processes see seven hundred services; among a stranger's hundreds of names the known are still found."""
    inside("tests.hosts.many_services", what)
