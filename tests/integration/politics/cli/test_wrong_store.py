"""A command that falls back to the default file warns a terminal of workers that use another store."""

import secrets
import sys
from pathlib import Path

import pytest

from politics import Group, Scheduler, ShardWorker, Term, TokenWorker
from politics.peers.directory import listening
from politics.peers.peer import display_name
from tests.support.commands import politics
from tests.support.terminal import terminal
from tests.support.waiting import until

WARNING = "another store"


class Mailer(TokenWorker):
    iteration_length = 1

    def perform(self, term: Term) -> None:
        pass


class Indexer(ShardWorker):
    shards = 2

    def perform(self, shard: int, term: Term) -> None:
        term.lost.wait()


@pytest.fixture(autouse=True)
def _without_a_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("POLITICS_INTERFACES", "127.0.0.1")
    for variable in ("XDG_STATE_HOME", "POLITICS_STORE"):
        monkeypatch.delenv(variable, raising=False)


@pytest.fixture
def name() -> str:
    return f"shop-{secrets.token_hex(4)}"


@pytest.fixture
def other_store(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/other.db"


def on_terminal(*arguments: str) -> tuple[int, str]:
    """Return a command's exit status, and its output as one line."""
    with terminal(sys.executable, "-m", "politics", *arguments) as shown:
        return shown.wait(), " ".join(shown.lines)


def await_announcements(name: str, count: int) -> None:
    with listening() as peers:
        until(lambda: sum(display_name(peer) == name and bool(peer.store) for peer in peers()) == count)


def await_warning(*arguments: str) -> tuple[int, str]:
    """Repeat a command until it warns, because on a busy host a worker's reply may come too late."""

    def warned() -> tuple[int, str] | None:
        status, text = on_terminal(*arguments)
        return (status, text) if WARNING in text else None

    return until(warned)


@pytest.mark.parametrize("command", ["pause", "resume", "trigger", "cancel", "resign", "forget", "history"])
def test_terminal_is_told_the_store_of_the_workers(command: str, name: str, other_store: str) -> None:
    jobs = Scheduler(name, store=other_store)
    jobs.every("1d", name="bill")(lambda: None)
    with jobs:
        _, text = await_warning(command, f"{name}/bill")
    assert f"--store {other_store}" in text


def test_shard_is_recognized_by_its_group(name: str, other_store: str) -> None:
    with Indexer(group=name, store=other_store):
        _, text = await_warning("resign", f"{name}/1")
    assert other_store in text


def test_command_continues_on_the_default_file_and_a_script_is_not_warned(name: str, other_store: str) -> None:
    with Mailer(group=name, announce=False):
        until(lambda: politics("history", name, "--json").out.count("done"))
    with Mailer(group=name, store=other_store):
        status, _ = await_warning("pause", name)
        assert status == 0
        assert Group(name).status().paused

        script = politics("resume", name)
        assert script.status == 0
        assert WARNING not in script.said


def test_worker_on_the_default_file_prevents_the_warning(name: str, other_store: str) -> None:
    with Mailer(group=name), Mailer(group=name, store=other_store):
        await_announcements(name, 2)
        until(lambda: WARNING not in on_terminal("history", name)[1])


def test_explicit_store_and_another_group_get_no_warning(name: str, other_store: str, tmp_path: Path) -> None:
    with Mailer(group=name, store=other_store):
        await_announcements(name, 1)
        assert WARNING not in on_terminal("pause", name, "--store", f"sqlite:///{tmp_path}/third.db")[1]
        assert WARNING not in on_terminal("pause", f"{name}/lock")[1]
