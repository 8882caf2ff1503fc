"""Brief commands do little work at start-up. Each test needs a new interpreter, which has imported nothing yet."""

import subprocess
import sys

import pytest

from tests.support.waiting import DEADLINE

pytestmark = pytest.mark.slow


def run_fresh(program: str, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", program, *words], capture_output=True, text=True, timeout=DEADLINE)


WORKER = {"politics.worker.token_worker", "politics.runtime.life_cycle"}


@pytest.mark.parametrize(
    ("command", "unused"),
    [
        ("lock", {*WORKER, "politics.worker.agenda", "politics.worker.cron.schedule", "rich", "sqlite3", "zeroconf"}),
        ("status", {*WORKER, "election.locks.lock", "election.candidate", "sqlite3"}),
        ("call", {"politics.worker", "election.locks"}),
    ],
)
def test_command_imports_only_what_it_uses(command: str, unused: set[str]) -> None:
    ended = run_fresh("import sys, politics.cli; politics.cli.load(sys.argv[1]); print(*sys.modules)", command)
    assert ended.returncode == 0, ended.stderr
    assert not unused & set(ended.stdout.split())


USES_THE_WORKER_PACKAGE = """
import politics.worker as package
assert {"Term", "TokenWorker", "process_all"} <= set(dir(package))
assert package.term.Term is package.Term
assert package.token_worker.TokenWorker is package.TokenWorker
assert package.process_all is package.token_worker.process_all
"""


def test_worker_package_imports_its_names_and_modules_on_first_use() -> None:
    ended = run_fresh(USES_THE_WORKER_PACKAGE)
    assert ended.returncode == 0, ended.stderr


def test_exit_handler_for_abandoned_jobs_is_registered_before_anything_leads() -> None:
    """Exit handlers run in reverse order, and this one must follow the one that stops workers."""
    ended = run_fresh("import sys; from politics import lead; print(*sys.modules)")
    assert "politics.worker.record.abandoned" in ended.stdout.split()


PRINTS_THE_MODULE_THAT_LOGURU_SEES = """
import logging, sys
from politics import Group

class Intercept(logging.Handler):
    def emit(self, record):
        frame = sys._getframe(1)
        while frame.f_code.co_filename == logging.__file__:
            frame = frame.f_back
        print(frame.f_globals["__name__"])

logging.basicConfig(handlers=[Intercept()])
logging.getLogger("election").warning("the store is unreachable")
"""


def test_records_are_attributed_to_politics_without_a_worker() -> None:
    assert run_fresh(PRINTS_THE_MODULE_THAT_LOGURU_SEES).stdout.startswith("politics.")


COUNTS_OBJECTS_AT_EXIT = """
import atexit, gc
from politics.__main__ import main

before = gc.get_freeze_count()
atexit.register(lambda: print(len(gc.get_objects()), gc.get_freeze_count() - before, gc.isenabled()))
main()
"""


@pytest.mark.parametrize("line", ["lock report --store memory:// -- true", "services --store memory://"])
def test_collector_skips_the_imports_of_a_brief_command(line: str) -> None:
    ended = run_fresh(COUNTS_OBJECTS_AT_EXIT, *line.split())
    assert ended.returncode == 0, ended.stderr
    *_, scanned, frozen, enabled = ended.stdout.split()
    assert int(scanned) < int(frozen)
    assert enabled == "True"


REPORTS_THE_COLLECTOR_WHILE_IT_LOCKS = """
import gc, sys
from politics.__main__ import main

sys.addaudithook(lambda event, _: event == "subprocess.Popen" and print(gc.isenabled()))
main()
"""


def test_collector_is_on_while_the_command_runs() -> None:
    ended = run_fresh(REPORTS_THE_COLLECTOR_WHILE_IT_LOCKS, "lock", "report", "--store", "memory://", "--", "true")
    assert ended.stdout.split()[-1] == "True"


def test_command_that_imports_the_application_freezes_nothing() -> None:
    *_, frozen, enabled = run_fresh(COUNTS_OBJECTS_AT_EXIT, "next", "0 3 * * *").stdout.split()
    assert int(frozen) <= 0
    assert enabled == "True"


def test_error_during_the_imports_is_reported_and_resumes_the_collector(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POLITICS_SHARED_KEY", "short")
    ended = run_fresh(COUNTS_OBJECTS_AT_EXIT, "services", "--store", "memory://")
    assert ended.returncode == 2
    assert "shared key" in ended.stderr
    assert "Traceback" not in ended.stderr
    assert ended.stdout.split()[-1] == "True"


LOSES_RICH_WHILE_IT_LOCKS = """
import sys
from politics.__main__ import main

sys.addaudithook(lambda event, _: event == "subprocess.Popen" and sys.modules.update({"rich.console": None}))
main()
"""


def test_command_is_stopped_normally_after_a_deployment_has_removed_the_environment() -> None:
    line = "lock report --store memory:// --time-limit 0.1 -- sleep 600"
    ended = run_fresh(LOSES_RICH_WHILE_IT_LOCKS, *line.split())
    assert ended.returncode == 124
    assert "time limit exceeded" in ended.stderr
