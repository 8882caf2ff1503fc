"""The worker's side of a run's log. `test_isolated_logging.py` compares whole set-ups with a thread."""

import contextlib
import logging
import logging.handlers
import socket
import sys
import types
import uuid

import pytest

from politics.worker.isolated import logs


@pytest.fixture
def logger():
    logger = logging.getLogger(f"shop{uuid.uuid4().hex}")
    logger.addHandler(logging.handlers.BufferingHandler(100))
    return logger


@pytest.fixture
def forwarding(tmp_path):
    """Return a context manager that yields what makes a logger's stand-in. The worker's side runs when it exits."""

    @contextlib.contextmanager
    def forwarding():
        ours, theirs = socket.socketpair()
        with ours:
            with theirs, open(tmp_path / "lock", "w") as lock:
                yield lambda name: logs._Forwarder(name, theirs, lock.fileno())
            logs.receive_records(ours)

    return forwarding


def record(logger, message, level=logging.INFO):
    return logger.makeRecord(logger.name, level, __file__, 1, message, (), None)


def messages(logger):
    return [each.getMessage() for each in logger.handlers[0].buffer]


def mask(record):
    record.msg = record.msg.replace("hunter2", "***")
    return True


def test_handler_gets_only_the_records_of_its_level(logger, forwarding):
    logger.handlers[0].setLevel(logging.ERROR)
    with forwarding() as stand_in:
        stand_in(logger.name).handle(record(logger, "routine"))
        stand_in(logger.name).handle(record(logger, "broken", logging.ERROR))
    assert messages(logger) == ["broken"]


def test_worker_applies_only_the_filters_that_the_run_lacks(logger, forwarding):
    already_applied = []
    logger.addFilter(already_applied.append)
    with forwarding() as stand_in:
        stand_in(logger.name).handle(record(logger, "password hunter2"))
        logger.addFilter(mask)
    assert messages(logger) == ["password ***"]
    assert already_applied == []


def test_record_for_two_loggers_is_filtered_once(logger, forwarding):
    child = logger.getChild("bank")
    child.addHandler(logging.handlers.BufferingHandler(100))
    seen = []
    with forwarding() as stand_in:
        paid = record(child, "paid")
        paid.exc_info = (KeyError, KeyError("vat"), None)
        stand_in(child.name).handle(paid)
        stand_in(logger.name).handle(paid)
        child.addFilter(lambda each: seen.append(each.msg) or True)
    assert seen == messages(child) == messages(logger) == ["paid"]


def test_handler_of_a_structured_record_finds_the_error_being_handled(logger, forwarding):
    seen = []
    logger.handlers[0].addFilter(lambda _record: seen.append(repr(sys.exception())))
    with forwarding() as stand_in:
        try:
            raise KeyError("rate")
        except KeyError:
            stand_in(logger.name).handle(record(logger, {"event": "no rate"}))
    assert seen == ["KeyError('rate')"]


def test_broken_handler_does_not_end_the_log(logger, forwarding):
    logger.handlers[0].addFilter(lambda each: 1 / len(each.msg))
    with forwarding() as stand_in:
        stand_in(logger.name).handle(record(logger, ""))
        stand_in(logger.name).handle(record(logger, "later"))
    assert messages(logger) == ["later"]


def warnings_about(logger, caplog):
    return [line for line in caplog.messages if logger.name in line]


@pytest.mark.parametrize("place", ["logger", "handler"])
def test_filter_that_raises_withholds_the_message_and_warns_once(logger, forwarding, caplog, place):
    def broken_mask(record):
        raise ValueError(record.msg)

    child = logger.getChild("bank")
    child.addHandler(logging.handlers.BufferingHandler(100))
    with forwarding() as stand_in:
        for message in ("password hunter2", "hunter2 again"):
            secret = record(child, message)
            stand_in(child.name).handle(secret)
            stand_in(logger.name).handle(secret)
        {"logger": child, "handler": child.handlers[0]}[place].addFilter(broken_mask)
    assert messages(child) == messages(logger) == []
    [warning] = warnings_about(child, caplog)
    assert f"{__file__}:1" in warning
    assert "hunter2" not in caplog.text


def test_handler_that_raises_is_reported_and_the_parent_logger_gets_the_message(logger, forwarding, caplog):
    child = logger.getChild("bank")
    child.addHandler(logging.Handler())  # its `emit` raises
    with forwarding() as stand_in:
        paid = record(child, "paid")
        stand_in(child.name).handle(paid)
        stand_in(logger.name).handle(paid)
    assert messages(logger) == ["paid"]
    [warning] = warnings_about(child, caplog)
    assert "NotImplementedError" in warning


def test_record_that_the_worker_cannot_load_is_reported(logger, forwarding, caplog, monkeypatch):
    plugin = types.ModuleType("only_in_the_run")
    plugin.Order = type("Order", (), {"__module__": plugin.__name__})
    with forwarding() as stand_in, monkeypatch.context() as in_the_run:
        in_the_run.setitem(sys.modules, plugin.__name__, plugin)
        paid = record(logger, "paid")
        paid.order = plugin.Order()
        stand_in(logger.name).handle(paid)
    [warning] = warnings_about(logger, caplog)
    assert "ModuleNotFoundError" in warning
