"""Fixtures that several folders of tests share."""

import gc
import os
import signal
import sys
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings

from tests.support.servers.memcached import Memcached

# Whatever a test starts announces itself to this machine only.
os.environ["POLITICS_INTERFACES"] = "127.0.0.1"
# Where this is set, each of the many processes that tests start would compile our modules anew: half of its start. And
# pytest would compile all tests anew, in each of its processes.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# A shell starts what it runs in the background with Ctrl-C ignored, and nohup with SIGHUP. All that a test starts would
# inherit that.
for _number, _handler in ((signal.SIGINT, signal.default_int_handler), (signal.SIGHUP, signal.SIG_DFL)):
    if signal.getsignal(_number) is signal.SIG_IGN:
        signal.signal(_number, _handler)

# Hypothesis fails an example that takes longer than 200 ms, which on a busy machine any of them may.
# `make simulate` searches with the second profile: twenty times as long.
settings.register_profile("patient", deadline=None, suppress_health_check=[HealthCheck.too_slow], max_examples=25)
settings.register_profile("thorough", settings.get_profile("patient"), max_examples=500)
settings.load_profile("patient")

pytest_plugins = ["tests.parallel"]

gc.disable()  # to look for garbage while the tests are read takes a tenth of the time, and there is none


def pytest_collection_finish() -> None:
    """Spare the garbage collector all that was collected here, which stays to the end."""
    gc.freeze()
    gc.enable()


@pytest.fixture(scope="session")
def memcached() -> Iterator[Memcached]:
    """A memcached for the whole session (of each process that runs tests): do not restart, flush or fill this one."""
    with Memcached() as server:
        yield server


@pytest.fixture
def own_memcached() -> Iterator[Memcached]:
    """A memcached for this test alone, to be restarted, flushed, frozen or filled."""
    with Memcached("-m", "8") as server:
        yield server
