"""When failed probes end a wait."""

import pytest

from discovery.registry.client.hangs import HangWatch

SERVER = ("localhost", 1)


def gives_up_at(watch, times):
    return next((time for time in times if watch.count_failed_probe(time)), None)


@pytest.mark.parametrize(("timeout", "expected"), [(0, 25), (3, 25), (40, 50)])
def test_failures_count_once_the_server_is_suspect(timeout, expected):
    assert gives_up_at(HangWatch(SERVER, lambda: 10, timeout), range(100)) == expected


def test_response_starts_the_count_again():
    watch = HangWatch(SERVER, lambda: 0)
    assert gives_up_at(watch, range(14)) is None
    watch.reset()
    assert gives_up_at(watch, range(20, 100)) == 35
