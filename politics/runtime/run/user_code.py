"""Calls the application's jobs and hooks, with the cleanup that they need."""

import contextlib
import os
from collections.abc import Callable, Iterator

from election.runtime.forks import fork_detector
from election.runtime.loggers import enable_loggers
from politics.runtime.loggers import guarded_logger
from politics.runtime.mistakes.validation import describe_unrun_result
from politics.runtime.run import django
from politics.runtime.run.error_text import causes_of, message_of
from politics.runtime.run.outcome import MainThreadEnded, WorkNeverRan

log = guarded_logger("politics")


@contextlib.contextmanager
def user_code(*, shared: bool = False, last: bool = False) -> Iterator[None]:
    """Wrap a call into application code with the cleanup that frameworks do around a request.

    Args:
        shared: the block runs often, or while other code uses the same connections. Clean up only after an error.
        last: the thread exits after the block, so release everything that it holds.
    """
    if not shared:
        django.close_stale_connections()
    try:
        yield
    except BaseException:
        if shared:
            user_code_failed()
        raise
    finally:
        if not shared:
            django.close_stale_connections(last=last)


def user_code_failed() -> None:
    """Clean up as `user_code(shared=True)` does after an error, where the failed code was not inside that block."""
    django.close_stale_connections(shared=True)


class AsyncUserCode:
    """Like `user_code`, for application code that runs in an event loop. A generator would cost that loop more."""

    async def __aenter__(self) -> None:
        self._cancel_cleanup = await django.schedule_cleanup()

    async def __aexit__(self, *_: object) -> None:
        self._cancel_cleanup()


@contextlib.contextmanager
def exit_forked_children(group: str, label: str, has_ended: Callable[[], bool] = lambda: False) -> Iterator[None]:
    """Exit any process that is forked inside the block when it leaves the block. Only the parent continues.

    Args:
        group, label: they identify the job in logs.
        has_ended: returns whether the job is over. If so, no process exits. A job that was suspended when its loop
            closed leaves the block only when it is collected as garbage, perhaps in an unrelated child.
    """
    forked = fork_detector()

    def is_jobs_child() -> bool:
        return forked() and not has_ended()

    try:
        yield
    except BaseException as exc:
        if not is_jobs_child():
            raise
        if isinstance(exc, SystemExit):
            os._exit(_exit_status(exc))
        log.exception("%s: a child process forked by %s failed", group, label)
        os._exit(1)
    finally:
        if is_jobs_child():
            os._exit(0)


def _exit_status(error: SystemExit) -> int:
    """Return the status that Python would exit with."""
    if isinstance(error.code, int):
        return error.code
    return 0 if error.code is None else 1


def run_work[T](work: Callable[[], T], group: str, label: str) -> T:
    """Call a job and return its result. `group` and `label` identify it in logs.

    Raises:
        WorkNeverRan: the call returned a coroutine or generator instead of running the job.
        MainThreadEnded: the job failed because the process can no longer start threads.
    """
    with user_code():
        try:
            with exit_forked_children(group, label):
                result = work()
        except BaseException as exc:
            ended = main_thread_ended(exc)
            if ended:
                raise ended from exc
            raise
        finally:
            enable_loggers()  # the job may have reconfigured logging
    problem = describe_unrun_result(result)
    if problem:
        raise WorkNeverRan(problem)
    return result


SHUTDOWN_MESSAGES = ("after interpreter shutdown", "at interpreter shutdown", "register atexit after shutdown")
"""How Python rejects a thread pool task, a new thread and the first import of thread pools during shutdown."""


def main_thread_ended(error: BaseException) -> MainThreadEnded | None:
    """Return a `MainThreadEnded` if `error` was caused by the main thread having exited, otherwise None."""
    for cause in causes_of(error):
        if isinstance(cause, RuntimeError) and any(message in message_of(cause) for message in SHUTDOWN_MESSAGES):
            return MainThreadEnded(
                "The main thread has exited, so Python no longer starts threads. "
                "Keep the main thread alive, for example by calling process()"
            )
    return None
