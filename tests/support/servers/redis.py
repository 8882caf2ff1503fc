"""A Redis server for tests, used as a store and as a task broker."""

import contextlib
import json
import signal
import tempfile
from pathlib import Path
from typing import Any

from redis import Redis
from redis.exceptions import RedisError

from tests.support.processes import free_port
from tests.support.servers.base import ServerProcess, find_program
from tests.support.waiting import SOON


class RedisServer(ServerProcess):
    """A server that persists nothing, unless it is given a `folder` for its append-only file.

    `options` are command-line arguments.
    """

    def __init__(self, *options: str, folder: Path | None = None) -> None:
        program = find_program("redis-server", "redis")
        port = free_port()
        self.url = f"redis://127.0.0.1:{port}/0"
        self.other_url = f"redis://127.0.0.1:{port}/1"
        # Not `everysec`, which can lose acknowledged writes while an fsync is in progress.
        kept = ["--appendonly", "yes", "--appendfsync", "always"] if folder else []
        directory = Path(tempfile.mkdtemp(prefix="redis-"))  # empty, so that Redis cannot load a stale dump
        command = [
            program, "--port", str(port), "--bind", "127.0.0.1", "--save", "",
            "--dir", str(folder or directory), *kept, *options,
        ]  # fmt: skip
        super().__init__(port, command, directory)
        self.client: Any = Redis(port=port, socket_timeout=SOON, retry=None)

    def answers(self) -> bool:
        with contextlib.suppress(RedisError):
            return bool(self.client.ping())
        return False

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        self.client.close()
        super().stop(how)

    def tasks(self) -> list[dict[str, Any]]:
        """Return the headers of the queued Celery messages, oldest first."""
        return [json.loads(message)["headers"] for message in reversed(self.client.lrange("celery", 0, -1))]
