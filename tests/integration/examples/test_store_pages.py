"""Runs the commands of the store pages as they are written, on real servers."""

import contextlib
import os
import re
import shlex
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes import ROOT, run
from tests.support.registers import client, permanent_error, wait_for_cell
from tests.support.servers.base import find_program
from tests.support.servers.redis import RedisServer
from tests.support.servers.zookeeper import ZooKeeper
from tests.support.waiting import DEADLINE, SOON, until

NOBODY = 65534


def commands(page: str, heading: str) -> list[str]:
    """Return the indented blocks of a page's section."""
    section = (ROOT / "docs" / page).read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(r"^\n((?: {4,}\S.*\n)+)", section, re.MULTILINE)


class ConfiguredRedis(RedisServer):
    """A server that has a `redis.conf` with these `lines`, and keeps its data in the same directory."""

    def __init__(self, directory: Path, *lines: str) -> None:
        super().__init__("--dir", str(directory))
        config = directory / "redis.conf"
        config.write_text("".join(f"{line}\n" for line in lines))
        self._command.insert(1, str(config))

    def type(self, command: str) -> None:
        """Send a command as `redis-cli` would."""
        self.client.execute_command(*command.split())

    def start_with(self, *options: str) -> None:
        """Start the server with extra options, which a restart does not keep."""
        usual = self._command
        self._command = [*usual, *options]
        self.start()
        self._command = usual


@pytest.mark.parametrize("has_acl_file", [False, True], ids=["redis.conf", "aclfile"])
def test_redis_user_survives_a_restart(tmp_path: Path, has_acl_file: bool) -> None:
    create, save_in_config, save_in_acl_file = commands("store-redis.md", "Grant permissions")
    acl_file = tmp_path / "users.acl"
    acl_file.touch()
    lines = [f"aclfile {acl_file}"] if has_acl_file else []
    with ConfiguredRedis(tmp_path, *lines) as server:
        server.type(create)
        server.type(save_in_acl_file if has_acl_file else save_in_config)
        server.restart()
        with client(f"redis://politics:password@{server.address}/0?timeout={SOON:g}") as register:
            assert register.swap("a", b"1", None) is not None
            assert wait_for_cell(register).data == b"1"


def test_redis_with_an_append_only_file_is_restored_from_a_dump(tmp_path: Path) -> None:
    (rewrite,) = commands("store-redis.md", "Restore a backup")
    with ConfiguredRedis(tmp_path, "appendonly yes", "appendfsync always") as server:
        url = f"{server.url}?timeout={SOON:g}"
        with client(url) as register:
            version = register.swap("a", b"in the backup", None)
            server.type("BGSAVE")
            until(lambda: server.client.info("persistence")["rdb_bgsave_in_progress"] == 0)
            shutil.copy(tmp_path / "dump.rdb", tmp_path / "backup")
            assert register.swap("a", b"later", version) is not None, "the backup counted as a failover"
        server.stop()

        shutil.copy(tmp_path / "backup", tmp_path / "dump.rdb")
        server.start_with("--appendonly", "no")
        server.type(rewrite)
        until(lambda: server.client.info("persistence")["aof_rewrite_in_progress"] == 0)
        server.restart()

        with client(url) as register:
            assert wait_for_cell(register).data == b"in the backup"


# Prints the value that it replaces. It ends as in a crash, which leaves the -wal file behind.
SQLITE_WORKER = f"""
import os, sys, tempfile
from election import open_register

with tempfile.TemporaryDirectory() as folder:
    open_register(f"sqlite:///{{folder}}/imports.db").swap("a", b"", None)  # while every module is still readable
if os.getuid() == 0:
    os.setgid({NOBODY})
    os.setuid({NOBODY})
register = open_register(f"sqlite:///{{os.getcwd()}}/leases.db")
cell = register.read("a")
assert register.swap("a", sys.argv[1].encode(), cell.version if cell else None)
print(cell.data.decode() if cell else "", flush=True)
os._exit(0)
"""


@pytest.fixture
def workers_directory() -> Iterator[Path]:
    """A directory of the workers' user, who is not root. Only its owner can reach `tmp_path`."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        if os.getuid() == 0:
            os.chown(directory, NOBODY, NOBODY)
        yield Path(directory)


def test_workers_can_write_a_restored_sqlite_file(workers_directory: Path) -> None:
    """If the tests run as root, root restores the file of another user."""
    back_up, restore = commands("store-sqlite.md", "Back up and restore")
    database = workers_directory / "leases.db"

    def replace_value(value: str) -> str:
        return run(sys.executable, "-c", SQLITE_WORKER, value, cwd=workers_directory).strip()

    replace_value("in the backup")
    database.chmod(0o660)  # as for a file that several users share
    before = database.stat()
    # The sqlite3 program may not be installed, and Python has the same backup function.
    assert shlex.split(back_up) == ["sqlite3", "leases.db", ".backup leases.bak"]
    with (
        contextlib.closing(sqlite3.connect(database)) as source,
        contextlib.closing(sqlite3.connect(workers_directory / "leases.bak")) as backup,
    ):
        source.backup(backup)
    replace_value("later")
    assert (workers_directory / "leases.db-wal").stat().st_size > 0

    run("sh", "-c", restore, cwd=workers_directory)

    after = database.stat()
    assert (after.st_uid, after.st_gid, after.st_mode) == (before.st_uid, before.st_gid, before.st_mode)
    assert after.st_ino != before.st_ino, "workers detect a restore only in a new file"
    assert replace_value("after the restore") == "in the backup"


def type_in_zookeeper_shell(server: ZooKeeper, block: str) -> None:
    shell = find_program("zkCli.sh", "zookeeper", "/usr/share/zookeeper/bin")
    lines = [*(line.strip() for line in block.splitlines()), "quit", ""]
    command = [shell, "-server", server.address]
    done = subprocess.run(command, input="\n".join(lines), capture_output=True, text=True, timeout=2 * DEADLINE)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.nightly
def test_zookeeper_password_is_changed_and_its_generation_deleted() -> None:
    grant, revoke = commands("store-zookeeper.md", "Change the password")
    (delete_generation,) = commands("store-zookeeper.md", "Restore a backup")
    with ZooKeeper() as server:
        old_url = f"zookeeper://shop:old-password@{server.address}/apps/shop?timeout={SOON:g}"
        new_url = old_url.replace("old-password", "new-password")
        with client(old_url) as register:
            generation = register.generation(register.swap("a", b"1", None))

        type_in_zookeeper_shell(server, grant)
        type_in_zookeeper_shell(server, revoke)
        assert "NoAuth" in permanent_error(old_url)
        with client(new_url) as register:
            version = register.swap("a", b"2", wait_for_cell(register).version)
            assert register.generation(version) == generation

        type_in_zookeeper_shell(server, delete_generation.replace("shop:password", "shop:new-password"))
        with client(new_url) as register:
            assert register.generation(register.swap("b", b"1", None)) != generation
