"""The manual's example "Route to the leader" works from a second host."""

from tests.hosts.network import inside


def test_client_on_another_host_reaches_the_leaders_server():
    assert inside("tests.hosts.leader_route").strip() == "http://198.51.100.1:8080 served by the leader"
