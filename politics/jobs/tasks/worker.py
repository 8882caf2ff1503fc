"""`JobWorker`: does the jobs of some queues, in threads; async tasks share an event loop."""

from __future__ import annotations

import contextlib
import functools
import inspect
import logging
import threading
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import Any, NamedTuple

from election.clock import SystemClock
from election.durations import Duration, total_seconds
from election.errors import ElectionError, StoreUnavailable
from election.retries import LogThrottle, OutageTracker
from politics.jobs.admin import waiting
from politics.jobs.errors import BadJob, ObjectGone
from politics.jobs.job import Job
from politics.jobs.notifier import News
from politics.jobs.tasks.calls import same_task
from politics.jobs.tasks.jobs import Jobs, TaskCall
from politics.jobs.tasks.receipts import helper
from politics.jobs.tasks.timeouts import Outlasted, process_ends_after
from politics.runtime.daemon import Daemon, run_in_foreground
from politics.runtime.ignored_settings import warn_of_class_settings
from politics.runtime.run import Run
from politics.runtime.user_code import SIGNAL_SPREAD_SECONDS, child_was_killed, is_success_exit, run_work
from politics.runtime.validation import is_async, trim_traceback

log = logging.getLogger("politics")

LOOKS = 3
"""How often we look for an object before the job is a dead letter."""
TRIES = 200
"""How often workers may not know a task, or its arguments, before the job is a dead letter. That takes about a day.
During a deployment, the old workers get calls that only the new ones know."""

_current: ContextVar[Job] = ContextVar("politics_job")


def current_job() -> Job:
    """Return the job that runs here. Its `attempt` serves as a fence, and you can `extend` it.

    Raises:
        LookupError: no job runs here, since the task was called directly.
    """
    return _current.get()


class JobResult(NamedTuple):
    """How a job has ended here. `task` is empty if no such task is known."""

    task: str
    done: bool
    seconds: float


def _count_none(_: JobResult) -> None:
    """Do nothing. Unlike a lambda, this can be pickled."""


class JobWorker(Daemon):
    """Does jobs in the background: `with JobWorker(jobs):`, or `run()` until a signal.

    Args:
        jobs: the tasks.
        queues: the queues to work on; jobs of an earlier one come first. None: those of all tasks.
        concurrency: how many jobs run at the same time.
        grace: seconds that jobs may take to end once we are asked to stop, with the last one to give them to others.
        alone: this process does nothing else. So a job that outlasts its `timeout` may end it.
        on_end: called with each job that has ended, on its thread, to count it for instance.

    Raises:
        BadJob: there are no tasks, or one has a `timeout` that cannot be kept.
    """

    _run: JobRun | None = None

    def __init__(
        self,
        jobs: Jobs,
        queues: Sequence[str] | None = None,
        *,
        concurrency: int = 10,
        grace: Duration = 10.0,
        alone: bool = False,
        on_end: Callable[[JobResult], object] = _count_none,
    ) -> None:
        if not jobs.tasks:
            raise BadJob("there are no tasks: write @jobs.task above a function, in a module that is imported here")
        warn_of_class_settings(self, {"queues": queues, "concurrency": concurrency, "grace": grace, "alone": alone})
        self.jobs, self.concurrency, self.grace = jobs, concurrency, total_seconds(grace)
        self.alone, self.on_end = alone, on_end
        self.queues = tuple(queues or dict.fromkeys(known.options.queue for known in jobs.tasks.values()))
        for name, known in jobs.tasks.items():
            if known.options.timeout and known.options.queue in self.queues and not (alone or is_async(known.work)):
                what = f"{name} has a timeout, and no thread can be ended"
                raise BadJob(f"{what}: add --processes 4, or make it async, or leave it to others with --queues")

    def run(self) -> None:
        """Do jobs until `stop`, SIGTERM or SIGINT; call it on the main thread to have signals handled.

        The first signal lets the jobs that run end, for `grace` seconds. The second does not. Jobs that have not ended
        are given to other workers.

        Raises:
            SystemExit: a job has not ended within `grace` (status 124), and ends with the process.
        """
        run_in_foreground([self], "run()")

    def begin(self, finished: Callable[[], None]) -> Run:
        """Start the worker in the background, and call `finished` when it has stopped."""
        return self._start_run(None, finished)

    def _make_run(self, work: None) -> Run:
        return JobRun(self)


class JobRun(Run):
    """One run of a worker. One of its threads at a time asks for the next job, and then does that job itself.

    So no job is claimed before it can begin, a new job wakes one thread, and no job is handed from thread to thread.
    """

    def __init__(self, worker: JobWorker) -> None:
        # Docker kills after ten seconds. A job that we have given to others by then begins again at once.
        grace = worker.grace - min(1.0, 0.1 * worker.grace)
        super().__init__(", ".join(worker.queues), grace, SystemClock())
        self._worker, self._jobs = worker, worker.jobs
        self._queues = [worker.jobs.queue(name) for name in worker.queues]
        self._silence = OutageTracker(log, self.group, self._clock, first=0.1, longest=5.0, store="the database")
        self._unknown = LogThrottle(log, self._clock)
        self._news, self._claiming = News(worker.jobs.database), threading.Lock()
        self._running = dict[Job, None]()

    def ask_to_stop(self, reason: str) -> None:
        """Claim no more jobs, and end when those that run have ended."""
        super().ask_to_stop(reason)
        self._news.wake()

    def give_up(self) -> bool:
        """Let other workers have the jobs that still run; return whether there were any."""
        late = list(self._running)
        for job in late:
            log.warning("%r has not ended in time, and is given to another worker", job)
            with contextlib.suppress(StoreUnavailable):
                job.release()
        if self.loop:
            self.loop.leave(self)  # which cancels them, if they are async
        return bool(late)

    def _main(self) -> None:
        about = self.group, self._worker.concurrency, ", ".join(sorted(self._jobs.tasks))
        log.info("%s: waiting for jobs, %d at a time; tasks: %s", *about)
        theirs = {known.options.queue for known in self._jobs.tasks.values()}
        for queue in self._worker.queues:
            if queue not in theirs:  # it may be right: a job can be put into any queue
                log.warning("no task has the queue %r, only: %s", queue, ", ".join(sorted(theirs)))
        for number in range(self._worker.concurrency):
            self._add_thread(self._work, f"politics-job-{number + 1}")
        self._say_what_is_left()
        self._stop.wait()

    def _say_what_is_left(self) -> None:
        """Log in which other queues jobs wait: the name may be misspelt, or the task has another queue now."""
        with contextlib.suppress(ElectionError), self._jobs.database.hurrying(1.0):
            if others := [name for name in waiting(self._jobs.database) if name not in self._worker.queues]:
                log.info("%s: jobs wait in other queues, which are left to others: %s", self.group, ", ".join(others))

    def _wait_for_work(self) -> None:
        """Wait for the jobs that run, also if another thread has failed: other workers would do them again."""
        while threads := tuple(self._threads):  # a job may have begun another one
            for thread in threads:
                thread.join()

    def _end(self) -> None:
        self._news.close()
        super()._end()

    def _work(self) -> None:
        while job := self._claim():
            self._run_job(job)

    def _run_job(self, job: Job) -> None:
        self._running[job] = None
        try:
            self._do(job)
        except Exception:
            log.warning("%r has ended here after it was given to another worker", job, exc_info=True)
        finally:
            del self._running[job]

    def _help(self, number: int, queue: str) -> None:
        """Do a job for which another one waits here, unless somebody else does it.

        It has a thread of its own, and so its own connections to the databases of the program.
        """
        if queue in self._worker.queues and (job := self._jobs.queue(queue).claim_this(number)):
            self._add_thread(functools.partial(self._run_job, job), f"politics-job-{number}")

    def _claim(self) -> Job | None:
        """Return the next job; None when we are asked to stop."""
        with self._claiming:
            while not self._stop.is_set():
                count = self._news.count()
                try:
                    for queue in self._queues:
                        if job := queue.claim(0):
                            self._silence.record_success()
                            return job
                    seconds = min(queue.rest() for queue in self._queues)
                    self._silence.record_success()
                except StoreUnavailable as error:
                    if error.permanent and not self._silence.answered:
                        raise  # as it is: programs of earlier versions expect this class
                    seconds = self._silence.record_failure(error)
                if not self._stop.is_set():
                    self._news.wait(count, seconds)
        return None

    def _do(self, job: Job) -> None:
        """Do a job, and tell how it has ended."""
        name, done, began = "", False, self._clock.now()

        def tell() -> None:
            ended = JobResult(name, done, self._clock.now() - began)
            if done:
                fields = {"job": job.id, "task": name, "attempt": job.attempt, "seconds": ended.seconds}
                log.info("%s: job %d is done after %.3g s", name, job.id, ended.seconds, extra=fields)
            self._worker.on_end(ended)

        with job:
            try:
                known = self._jobs.task_of(job.data)
                name, job.backoff, job.keep = known.name, known.options.backoff, known.options.keep
                call = self._jobs.call(job.data)
            except BadJob as error:
                gone = isinstance(error, ObjectGone)
                if job.attempt >= (LOOKS if gone else TRIES):
                    raise
                why = f"{error}, or the transaction that makes it is still open" if gone else str(error)
                if self._unknown.due("unknown"):
                    log.warning("%r cannot begin here, and is left to others, as are all such jobs: %s", job, why)
                job.put_off(why, "" if gone else same_task(job.data))
                return
            token, help_token = _current.set(job), helper.set(self._help)
            try:
                result = run_work(lambda: self._call(call, job, tell), self.group, f"job {job.id}")
            except BaseException as error:
                trim_traceback(error)
                if child_was_killed(error) and self._stop.wait(SIGNAL_SPREAD_SECONDS):
                    log.warning("%r was interrupted, and is given to another worker", job, exc_info=True)
                    job.release()
                    return
                if isinstance(error, Exception):
                    raise
                if not (isinstance(error, SystemExit) and is_success_exit(error)):  # it would end all workers in turn
                    raise RuntimeError(f"the task raised {error!r}") from error
                result = None
            finally:
                _current.reset(token)
                helper.reset(help_token)
            self._keep(result, job)
            done = True
        tell()

    def _keep(self, result: Any, job: Job) -> None:
        """Keep what a task has returned with its job, or in memcached."""
        try:
            job.keep_result(result)
            if self._jobs.results and job.keep:
                job.keep_result(self._jobs.results.put(job.id, result, job.keep))
        except BadJob as error:  # the job has been done, and to do it again would not help
            log.warning("%r is done, but its result is not kept: %s", job, error)

    def _call(self, call: TaskCall, job: Job, tell: Callable[[], None]) -> Any:
        """Call a task, and return what it returns in the end."""
        limit = call.options.timeout
        hard = limit and self._worker.alone and not is_async(call.work)
        with process_ends_after(limit, job, tell) if limit and hard else contextlib.nullcontext():
            result = call.work()
            return self._await(result, limit, call.name) if inspect.iscoroutine(result) else result

    def _await(self, work: Any, limit: float | None, name: str) -> Any:
        """Run a coroutine of a task in the event loop that all of them share."""
        import asyncio  # here, since only async tasks need it

        from politics.runtime.event_loop import event_loop_for

        async def limited() -> Any:
            try:
                async with asyncio.timeout(limit) as scope:
                    return await work
            except TimeoutError:
                if limit and scope.expired():
                    raise Outlasted(limit) from None
                raise

        return event_loop_for(self).wait(limited(), name)
