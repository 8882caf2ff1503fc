"""The shared event loop of served async methods."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from discovery.remote.serving.async_results import AsyncRunner
from tests.support.waiting import DEADLINE


def test_exit_in_a_subtask_fails_only_its_own_call(caplog):
    async def parse_options():
        sys.exit(2)

    async def build():
        await asyncio.gather(parse_options())

    runner = AsyncRunner()
    calls = ThreadPoolExecutor(1)  # so that a call that hangs fails the test
    with pytest.raises(SystemExit):
        calls.submit(runner.finish, build()).result(DEADLINE)
    assert calls.submit(runner.finish, asyncio.sleep(0, "pong")).result(DEADLINE) == "pong"
    assert "SystemExit" in caplog.text
    calls.shutdown()
