"""`RemoteLogHandler` and `LogCollector`."""

import logging
import secrets
import sys
from collections.abc import Iterator

import pytest

from discovery import Registry
from politics.integrations import logs
from politics.integrations.logs import LogCollector, RemoteLogHandler
from tests.support import warm
from tests.support.waiting import DEADLINE, until

LOOPBACK = ["127.0.0.1"]

PROGRAM = """
import logging.config, multiprocessing, sys

logging.config.dictConfig({
    "version": 1,
    "formatters": {"own": {"format": "not this %(message)s"}},
    "handlers": {"log": {
        "class": "politics.integrations.logs.RemoteLogHandler",
        "service": sys.argv[1], "interfaces": ["127.0.0.1"], "formatter": "own",
    }},
    "root": {"level": "INFO", "handlers": ["log"]},
})

def fail():
    try:
        {}["no such"]
    except KeyError:
        logging.exception("the child failed")

child = multiprocessing.get_context("fork").Process(target=fail)
child.start()
child.join()
logging.getLogger("shop").info("the %s says \\ud800", "parent", extra={"order": object()})
"""


class Lines(logging.Handler):
    """Collects formatted records."""

    def __init__(self) -> None:
        super().__init__(logging.INFO)
        self.seen = list[str]()

    def emit(self, record: logging.LogRecord) -> None:
        self.seen.append(self.format(record))


@pytest.fixture
def service() -> str:
    """A unique service name, because concurrent tests share the loopback interface."""
    return f"log{secrets.token_hex(6)}"


@pytest.fixture
def logger(service: str) -> Iterator[logging.Logger]:
    logger = logging.getLogger(service)
    handler = RemoteLogHandler(service, capacity=2, interfaces=LOOPBACK)
    logger.addHandler(handler)
    logger.setLevel(logging.DEBUG)
    yield logger
    handler.close()


def test_short_lived_processes_and_forks_flush_their_records(service: str) -> None:
    lines = Lines()
    with Registry(interfaces=LOOPBACK) as registry:
        registry.register(service, LogCollector(lines))
        warm.run([sys.executable, "-c", PROGRAM, service], check=True, timeout=DEADLINE)
    child, parent = lines.seen
    assert "ERROR root: the child failed\nTraceback (most recent call last):\n" in child
    assert child.endswith("KeyError: 'no such'")
    assert parent.endswith(r"INFO shop: the parent says \ud800")


def test_records_are_buffered_while_the_collector_is_down(
    service: str, logger: logging.Logger, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(logs, "FIND_TIMEOUT_SECONDS", 0.01)
    logger.info("first")
    until(lambda: "buffering records" in caplog.text)
    for number in range(5):
        logger.info("%d", number)
    lines = Lines()
    with Registry(interfaces=LOOPBACK) as registry:
        registry.register(service, LogCollector(lines))
        until(lambda: len(lines.seen) == 3)
        logger.debug("not wanted")
        logger.info("last")
        until(lambda: len(lines.seen) == 4)
        until(lambda: "records dropped: 3" in caplog.text)
    assert [line.rpartition(" ")[2] for line in lines.seen] == ["first", "0", "1", "last"]


def test_close_reports_undelivered_records(
    logger: logging.Logger, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(logs, "FIND_TIMEOUT_SECONDS", 0.01)
    logger.info("nobody writes this")
    logger.handlers[0].close()
    assert capsys.readouterr().err.startswith("The last records did not reach the log")
