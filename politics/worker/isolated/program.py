"""What a worker asks the process of a run to load, and what that process reports back."""

import importlib
import io
import os
import pickle
import sys
from multiprocessing import spawn
from types import MethodType
from typing import Any, NamedTuple

from election import BadPolicy
from politics.runtime.error_text import describe
from politics.worker.isolated.errors import PackedError, portable
from politics.worker.isolated.logs import LoggerSettings, describe_loggers
from politics.worker.term import Term

_STAYS_IN_WORKER = ("_register", "_jobs", "eligible", "on_elected", "on_lost", "on_event")
"""A worker's connection to its store, a scheduler's other jobs, and hooks."""


class RunRequest(NamedTuple):
    """A job to run, and the program that it belongs to."""

    main: dict[str, Any]
    """How `multiprocessing` imports the main module."""
    uses_django: bool
    loggers: list[LoggerSettings]
    job: bytes
    """Two pickles: the job, and its `self` or None. They can only be loaded after the program."""
    term: dict[str, Any] | None
    """The attributes of the job's `Term`. None: only load the job."""


class RunReport(NamedTuple):
    """How a job has ended."""

    error: PackedError | None
    changed_attributes: frozenset[str] = frozenset()
    has_used_children: bool = False


def make_request(job: object, worker: object, term: Term | None) -> RunRequest:
    """Describe a job of the worker or scheduler `worker`. Raises `BadPolicy` if it cannot be pickled."""
    django = sys.modules.get("django.apps")
    uses_django = bool(django and django.apps.apps_ready and os.environ.get("DJANGO_SETTINGS_MODULE"))
    fields = None
    if term:
        fields = {name: value for name, value in vars(term).items() if name not in ("_lease", "lost")}
    return RunRequest(_describe_main(), uses_django, describe_loggers(), _dump_job(job, worker), fields)


def load_job(request: RunRequest) -> tuple[Any, object]:
    """Import the program, and return the job and its `self`."""
    spawn.prepare(request.main)
    if request.uses_django and not importlib.import_module("django.apps").apps.ready:
        importlib.import_module("django").setup()
    unpickler = pickle.Unpickler(io.BytesIO(request.job))
    job = unpickler.load()
    return job, unpickler.load()


def snapshot(owner: object) -> dict[str, bytes | None]:
    """Return each attribute of an object as a pickle, or None if it cannot be pickled."""
    pickles = dict[str, bytes | None]()
    for name, value in getattr(owner, "__dict__", {}).copy().items():
        try:
            pickles[name] = pickle.dumps(value)
        except Exception:  # noqa: BLE001
            pickles[name] = None
    return pickles


def _describe_main() -> dict[str, Any]:
    """Unlike `spawn.get_preparation_data`, this does not fix the application's start method."""
    module = sys.modules["__main__"]
    main: dict[str, Any] = {"sys_argv": sys.argv}
    spec = getattr(module, "__spec__", None)
    # Python removes `__file__` when the script's main thread ends.
    path = getattr(module, "__file__", "") or getattr(getattr(module, "__loader__", None), "path", "")
    if spec:
        main["init_main_from_name"] = spec.name
    elif os.path.isfile(path):
        main["init_main_from_path"] = path
    return main


def _dump_job(job: object, worker: object) -> bytes:
    buffer = io.BytesIO()
    pickler = _JobPickler(buffer, worker)
    try:
        pickler.dump(job)
        pickler.dump(pickler.owner)
    except Exception as error:  # noqa: BLE001
        fix = "Define the job at the top level of a module, and create connections and locks inside it"
        if names := [f"self.{name}" for name, value in pickler.state.items() if portable(value) is not value]:
            fix = f"Create {', '.join(names)} inside the job, or at the top level of its module"
        raise BadPolicy(f"isolate_runs cannot send the job to a new process: {describe(error)}. {fix}") from None
    return buffer.getvalue()


class _JobPickler(pickle.Pickler):
    """Pickles a job that may refer to its running worker, which otherwise refuses that."""

    def __init__(self, buffer: io.BytesIO, worker: Any) -> None:
        super().__init__(buffer)
        self._worker = worker
        self.owner: object = None
        """The object that the job is a method of."""
        self.state: dict[str, object] = {}
        """The worker's attributes, if the job refers to it."""

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, MethodType) and self.owner is None:
            self.owner = value.__self__
            if value == getattr(self._worker, "perform", None):  # a decorator may have changed its `__name__`
                return getattr, (self._worker, "perform")
        if value is not self._worker:
            return NotImplemented
        idle = object.__new__(type(value))
        vars(idle).update(vars(value), _run=None)
        self.state = {name: item for name, item in idle.__getstate__().items() if name not in _STAYS_IN_WORKER}
        if "store" in self.state:  # only the worker needs to reach it
            self.state["store"] = portable(self.state["store"])
        return object.__new__, (type(value),), self.state
