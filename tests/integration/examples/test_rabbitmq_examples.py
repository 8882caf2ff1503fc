"""The programs in `examples/rabbitmq`, on a real RabbitMQ: counterparts of those in the book's chapter."""

import contextlib
import runpy
import sqlite3
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.processes import ROOT, running
from tests.support.servers.rabbitmq import RabbitMQ
from tests.support.waiting import until

pytestmark = pytest.mark.one_process("rabbitmq")  # which share one server

FOLDER = ROOT / "examples" / "rabbitmq"

Run = Callable[..., list[str]]


@pytest.fixture
def run(rabbitmq: RabbitMQ, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    """Run a program as its docstring says, and return the lines that it prints."""
    monkeypatch.setenv("BROKER", rabbitmq.url)

    def run(name: str, *arguments: str) -> list[str]:
        path = str(FOLDER / f"{name}.py")
        monkeypatch.setattr(sys, "argv", [path, *arguments])
        runpy.run_path(path, run_name="__main__")
        return capsys.readouterr().out.splitlines()

    return run


def test_a_message_is_published_and_popped(run: Run) -> None:
    """Then the queue is empty."""
    assert run("hello") == ["popped: Hello, World!", "popped: None"]


def test_an_object_travels_as_json(run: Run) -> None:
    """It has its methods again where it arrives."""
    travelled, greeting = run("users")
    assert travelled == 'travelled: {"name": "Mark", "email": "mark@example.com"}'
    assert greeting == "Hi, I am Mark, and you reach me at mark@example.com"


@pytest.mark.parametrize("name", ["logger", "subscribing"])
def test_a_logger_gets_lines_in_order(run: Run, name: str) -> None:
    """Whether it asks for them or is sent them."""
    assert run(name) == ["logged: somebody came in", "logged: somebody went out", "logged: the end"]


def test_prices_go_to_whom_their_key_concerns(run: Run) -> None:
    """One subscriber has a plain key, one a word left open, and one gets all."""
    assert run("stock_prices") == [
        "prices of nasdaq.apple: nasdaq.apple costs 191.5",
        "prices of nasdaq.*: nasdaq.apple costs 191.5",
        "prices of nasdaq.*: nasdaq.google costs 2870.1",
        "prices of #: nasdaq.apple costs 191.5",
        "prices of #: nasdaq.google costs 2870.1",
        "prices of #: nyse.ibm costs 142.3",
    ]


def test_all_log_servers_get_a_line_until_one_is_unbound(run: Run) -> None:
    """The third gets the first line only."""
    heard = [line.split(": ") for line in run("log_servers")]
    assert heard == [[name, "all hear this"] for name in ("disk", "console", "mail")] + [
        ["disk", "mail does not hear this"], ["console", "mail does not hear this"], ["mail", "nothing"],
    ]  # fmt: skip


def test_persistent_messages_in_durable_queues_survive_a_restart(run: Run, rabbitmq: RabbitMQ) -> None:
    """Three of the four kinds are gone, though RabbitMQ was killed and could not save anything."""
    assert len(run("durable", "publish")) == 4
    rabbitmq.restart()
    assert run("durable", "pop") == ["still there: a persistent message in the queue 'kept'"]


def test_orders_are_shipped_by_one_daemon_after_another(
    run: Run, rabbitmq: RabbitMQ, old_store: str, tmp_path: Path
) -> None:
    """One that is stopped hands over, and the next ships the rest."""
    table = tmp_path / "orders.db"
    env = {"BROKER": rabbitmq.url, "ORDERS": str(table), "POLITICS_STORE": old_store}

    def shipped() -> list[tuple[int, int]]:
        with contextlib.closing(sqlite3.connect(table)) as db:
            return db.execute("SELECT number, pid FROM shipped ORDER BY rowid").fetchall()

    run("orders", "publish", "3")
    with running(sys.executable, FOLDER / "orders.py", env=env) as one:
        one.line("elected")
        until(lambda: len(shipped()) == 3)
        assert one.stop() == 0
        with running(sys.executable, FOLDER / "orders.py", env=env) as other:
            run("orders", "publish", "5")
            until(lambda: len(shipped()) == 5)
            assert other.stop() == 0
    assert shipped() == [(number, (one if number < 4 else other).popen.pid) for number in range(1, 6)]
