"""A RabbitMQ server for tests. It runs without epmd, the Erlang name server, which would outlive it."""

import contextlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from kombu import Connection

from tests.support.processes import free_port
from tests.support.servers.base import ServerProcess, find_program
from tests.support.waiting import DEADLINE, SOON

FOLDERS = ("/usr/lib/rabbitmq/bin", "/opt/homebrew/sbin", "/usr/local/sbin")
"""Searched before PATH, where Debian has a wrapper that changes the user and the environment."""


def link_modules(program: str, folder: Path) -> None:
    """Symlink all Erlang and RabbitMQ modules into one directory.

    This halves the start-up time: RabbitMQ loads a thousand modules, and Erlang searches sixty directories for each.
    """
    folder.mkdir()
    erlang = Path(shutil.which("erl") or program).resolve().parents[1]
    for place in (erlang / "lib", Path(program).resolve().parents[1] / "plugins"):
        for module in place.glob("*/ebin/*.beam"):
            with contextlib.suppress(FileExistsError):
                (folder / module.name).symlink_to(module)


class RabbitMQ(ServerProcess):
    """A broker whose durable queues and persistent messages survive a restart.

    Args:
        certificates: a directory that `make_certificates` has filled. The broker then also listens on `tls_port`.
    """

    def __init__(self, certificates: Path | None = None) -> None:
        program = find_program("rabbitmq-server", "rabbitmq-server", *FOLDERS)
        port, others = free_port(), free_port()
        here, node = tempfile.mkdtemp(prefix="politics-rabbitmq-"), f"politics{port}@localhost"
        link_modules(program, Path(here, "modules"))
        self.data = Path(here, "mnesia")
        """The directory with its queues and messages."""
        threads = "+S 1:1 +SDcpu 1:1 +SDio 1 +sbwt none"
        erlang = f"-noinput -sname {node} -kernel inet_dist_use_interface {{127,0,0,1}} {threads} +L"
        self.tls_port = free_port()
        if certificates:  # not in a configuration file, whose schema RabbitMQ does not find after `link_modules`
            files = f'{{certfile,"{certificates}/server.pem"}},{{keyfile,"{certificates}/server.key"}}'
            erlang += f' -rabbit ssl_listeners [{{"127.0.0.1",{self.tls_port}}}] ssl_options [{files}]'
        environment = os.environ | {
            "HOME": here,
            "ERL_FLAGS": f"-start_epmd false -erl_epmd_port {others}",  # inherited by helper nodes
            "RABBITMQ_ALLOW_INPUT": "1",  # makes the script exec the server, so that its PID is the server's
            "RABBITMQ_NODENAME": node,
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODE_PORT": str(port),
            "RABBITMQ_DIST_PORT": str(others),
            "RABBITMQ_MNESIA_BASE": str(self.data),
            "RABBITMQ_LOG_BASE": f"{here}/log",
            "RABBITMQ_CONFIG_FILE": f"{here}/rabbitmq",
            "RABBITMQ_CONF_ENV_FILE": f"{here}/environment",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{here}/plugins",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": erlang,
            "RABBITMQ_SERVER_CODE_PATH": f"{here}/modules",
        }
        self._node, self._environment = node, environment
        # Crash dumps are written to the working directory.
        super().__init__(port, [program], Path(here), env=environment, cwd=here, stdin=subprocess.DEVNULL)

    @property
    def url(self) -> str:
        return f"amqp://guest:guest@127.0.0.1:{self.port}//"

    def connection(self) -> Any:
        """Return a new connection, which the caller must close."""
        return Connection(self.url, connect_timeout=SOON, transport_options={"confirm_publish": True})

    def set_memory_alarm(self, is_on: bool) -> None:
        """Make the broker block all publishers, or let them go on. A restart ends the alarm too."""
        limit = "{absolute, 1}" if is_on else "0.9"
        call = f"ok = rpc:call('{self._node}', vm_memory_monitor, set_vm_memory_high_watermark, [{limit}]), halt()."
        command = [
            "erl",
            "-noinput",
            "+S",
            "1:1",
            "-sname",
            "control@localhost",
            "-dist_listen",
            "false",
            "-eval",
            call,
        ]
        subprocess.run(command, env=self._environment, cwd=self._temporary, check=True, timeout=DEADLINE)

    def answers(self) -> bool:
        """Try one connection. kombu's `connect` would retry after two seconds."""
        with contextlib.suppress(OSError):
            self.connection().transport.establish_connection().close()
            return True
        return False
