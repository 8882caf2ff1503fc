"""`SignalQueue`: waiting for signals and for wake-ups from other threads."""

import ctypes
import os
import queue
import signal
import sys
import threading
from typing import Any

import pytest

from discovery.signals import SignalQueue, StopRequest
from tests.support.alarms import Alarm, alarm_soon
from tests.support.waiting import DEADLINE


def test_signals_and_numbers_arrive_in_order() -> None:
    with SignalQueue(signal.SIGUSR1, signal.SIGUSR2) as signals:
        signals.put(0)
        signal.raise_signal(signal.SIGUSR2)
        signal.raise_signal(signal.SIGUSR1)
        assert [signals.get(1.0) for _ in range(3)] == [0, signal.SIGUSR2, signal.SIGUSR1]
        with pytest.raises(queue.Empty):
            signals.get(timeout=0.01)
        with pytest.raises(queue.Empty):
            signals.get(timeout=-1.0)


@pytest.mark.parametrize("wake", ["put", "signal to the process", "signal to another thread"])
def test_get_wakes_on_put_and_on_a_signal_to_any_thread(wake: str) -> None:
    with SignalQueue(signal.SIGUSR1) as signals:

        def send() -> None:
            if wake == "put":
                signals.put(signal.SIGUSR1)
            elif wake == "signal to the process":
                os.kill(os.getpid(), signal.SIGUSR1)
            else:
                signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)

        timer = threading.Timer(0.05, send)
        timer.start()
        assert signals.get(timeout=10.0) == signal.SIGUSR1
        timer.join()


def test_handlers_and_wakeup_fd_are_restored() -> None:
    received: list[int] = []
    before = signal.signal(signal.SIGUSR1, lambda number, _: received.append(number))
    try:
        with SignalQueue(signal.SIGUSR1), SignalQueue(signal.SIGUSR1) as inner:
            signal.raise_signal(signal.SIGUSR1)
            assert inner.get(1.0) == signal.SIGUSR1
        signal.raise_signal(signal.SIGUSR1)
        assert received == [signal.SIGUSR1]
        wakeup = signal.set_wakeup_fd(-1)
        signal.set_wakeup_fd(wakeup)
        assert wakeup == -1
    finally:
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.parametrize("handler", [signal.SIG_DFL, signal.SIG_IGN, lambda *_: None], ids=["", "nohup", "custom"])
def test_sighup_is_handled_with_sigterm_unless_the_application_set_it(handler: Any) -> None:
    before = signal.signal(signal.SIGHUP, handler)
    try:
        with SignalQueue(signal.SIGTERM) as signals:
            signal.raise_signal(signal.SIGHUP)
            signals.put(0)
            assert signals.get(1.0) == (signal.SIGHUP if handler is signal.SIG_DFL else 0)
        assert signal.getsignal(signal.SIGHUP) == handler
    finally:
        signal.signal(signal.SIGHUP, before)


def test_sigchld_that_reaches_python_after_the_block_is_no_error(monkeypatch: pytest.MonkeyPatch) -> None:
    errors: list[object] = []
    monkeypatch.setattr(sys, "unraisablehook", lambda unraisable: errors.append(unraisable.exc_value))
    c_handler_of = ctypes.PYFUNCTYPE(ctypes.PYFUNCTYPE(None, ctypes.c_int), ctypes.c_int)(
        ("PyOS_getsig", ctypes.pythonapi)
    )
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    with SignalQueue(signal.SIGCHLD):
        c_handler = c_handler_of(signal.SIGCHLD)
    c_handler(signal.SIGCHLD)  # as a thread does that got the signal within the block, but no CPU until now
    ctypes.pythonapi.PyErr_CheckSignals()
    assert errors == []


def test_queue_without_signals_restores_the_wakeup_fd() -> None:
    with SignalQueue() as signals:
        signals.put(1)
        assert signals.get(1.0) == 1
    assert signal.set_wakeup_fd(-1) == -1


def test_forked_child_gets_the_previous_handlers() -> None:
    before = signal.signal(signal.SIGUSR1, signal.SIG_DFL)  # which terminates the process
    try:
        with SignalQueue(signal.SIGUSR1):
            child = os.fork()
            if not child:
                threading.Event().wait(DEADLINE)
                os._exit(0)
            os.kill(child, signal.SIGUSR1)  # usually before the child has run its fork hooks
            assert signal.SIGUSR1 not in signal.pthread_sigmask(signal.SIG_BLOCK, ())
            _, status = os.waitpid(child, 0)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert os.waitstatus_to_exitcode(status) == -signal.SIGUSR1


@pytest.mark.parametrize(
    ("first", "second", "seconds", "is_duplicate"),
    [
        (signal.SIGTERM, signal.SIGTERM, 0.9, True),
        (signal.SIGTERM, signal.SIGTERM, 1.1, False),
        (signal.SIGINT, signal.SIGINT, 0.0, False),
        (signal.SIGINT, signal.SIGTERM, 0.0, False),
        (signal.SIGTERM, signal.SIGINT, 0.0, False),
        (None, signal.SIGTERM, 0.0, False),
    ],
)
def test_same_signal_within_a_second_is_a_duplicate_except_ctrl_c(monkeypatch, first, second, seconds, is_duplicate):
    monkeypatch.setattr("discovery.signals.uptime", lambda: 0.0)
    request = StopRequest(first)
    monkeypatch.setattr("discovery.signals.uptime", lambda: seconds)
    assert request.is_duplicate(second) is is_duplicate


def test_timeout_error_of_the_applications_handler_ends_the_wait() -> None:
    with SignalQueue(signal.SIGUSR2) as signals, pytest.raises(Alarm), alarm_soon():
        signals.get(DEADLINE)
