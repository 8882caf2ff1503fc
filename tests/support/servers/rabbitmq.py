"""A RabbitMQ of the test's own, on free ports, without the name server (epmd) that Erlang starts and leaves behind."""

import contextlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from kombu import Connection

from tests.support.processes import free_port
from tests.support.servers.base import Served
from tests.support.waiting import SOON

FOLDERS = ("/usr/lib/rabbitmq/bin", "/opt/homebrew/sbin", "/usr/local/sbin")
"""Debian's script on the path changes the user and the environment; the one here does not."""


def link_modules(program: str, folder: Path) -> None:
    """Link the modules of Erlang and RabbitMQ into one folder.

    RabbitMQ reads a thousand of them when it starts, and Erlang looks for each in sixty folders: half of the start.
    """
    folder.mkdir()
    erlang = Path(shutil.which("erl") or program).resolve().parents[1]
    for place in (erlang / "lib", Path(program).resolve().parents[1] / "plugins"):
        for module in place.glob("*/ebin/*.beam"):
            with contextlib.suppress(FileExistsError):
                (folder / module.name).symlink_to(module)


class RabbitMQ(Served):
    """It keeps durable queues, and persistent messages in them, when it is killed. Its small helpers end with it."""

    def __init__(self) -> None:
        program = shutil.which("rabbitmq-server", path=os.pathsep.join([*FOLDERS, os.environ["PATH"]]))
        assert program, (
            "the tests need RabbitMQ: install it with your package manager (apt-get install rabbitmq-server)"
        )
        port, others = free_port(), free_port()
        self._folder = tempfile.TemporaryDirectory(prefix="politics-rabbitmq-")
        here, node = self._folder.name, f"politics{port}@localhost"
        link_modules(program, Path(here, "modules"))
        threads = "+S 1:1 +SDcpu 1:1 +SDio 1 +sbwt none"
        erlang = f"-noinput -sname {node} -kernel inet_dist_use_interface {{127,0,0,1}} {threads} +L"
        self._environment = os.environ | {
            "HOME": here,
            "ERL_FLAGS": f"-start_epmd false -erl_epmd_port {others}",  # also for those that the server itself starts
            "RABBITMQ_ALLOW_INPUT": "1",  # then the script becomes the server, and its process id is the server's
            "RABBITMQ_NODENAME": node,
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODE_PORT": str(port),
            "RABBITMQ_DIST_PORT": str(others),
            "RABBITMQ_MNESIA_BASE": f"{here}/mnesia",
            "RABBITMQ_LOG_BASE": f"{here}/log",
            "RABBITMQ_CONFIG_FILE": f"{here}/rabbitmq",
            "RABBITMQ_CONF_ENV_FILE": f"{here}/environment",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{here}/plugins",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": erlang,
            "RABBITMQ_SERVER_CODE_PATH": f"{here}/modules",
        }
        super().__init__(port, [program])

    @property
    def url(self) -> str:
        """What kombu wants."""
        return f"amqp://guest:guest@127.0.0.1:{self.port}//"

    def launch(self) -> None:
        """Start it in its own folder, which gets what it writes when it crashes."""
        assert self._process is None, "it runs already"
        self._process = subprocess.Popen(
            self._command,
            env=self._environment,
            cwd=self._folder.name,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    def connection(self) -> Any:
        """A connection of its own, to be closed after use."""
        return Connection(self.url, connect_timeout=SOON, transport_options={"confirm_publish": True})

    def answers(self) -> bool:
        """Whether it takes connections; `connect` would try again by itself, after two seconds."""
        with contextlib.suppress(OSError):
            self.connection().transport.establish_connection().close()
            return True
        return False

    def __exit__(self, *_: object) -> None:
        self.stop()
        self._folder.cleanup()
