"""Run the README's examples as pasted."""

import contextlib
import re
import secrets
import shlex
import sys

import pytest

from tests.support.processes import ROOT, running
from tests.support.waiting import until

README = (ROOT / "README.md").read_text()
FILES = dict(re.findall(r"`([\w.]+\.py)`:\n\n```python\n(.*?)^```$", README, re.MULTILINE | re.DOTALL))
PROGRAMS = {"python": [sys.executable]} | {name: [sys.executable, "-m", name] for name in ("politics", "gunicorn")}
ANNOUNCED_NAME = re.compile(r'(group = "|Scheduler\("|leading\("|app="|distributed://)\w+')


@pytest.fixture
def paste(tmp_path, monkeypatch):
    """Save the README's files in an empty directory, and return a function that starts one of its commands."""
    assert len(FILES) == README.count("```python")
    suffix = secrets.token_hex(4)  # the reader's own copies may be running, and would meet ours over mDNS
    for name, code in FILES.items():
        (tmp_path / name).write_text(ANNOUNCED_NAME.sub(rf"\g<0>-{suffix}", code))
    monkeypatch.chdir(tmp_path)
    for name in ("XDG_STATE_HOME", "HOME"):  # the directory of local://, on Linux and on macOS
        monkeypatch.setenv(name, str(tmp_path))
    with contextlib.ExitStack() as stack:

        def start(command):
            assert f"\n    {command}\n" in README or f"\n    $ {command}\n" in README
            words = shlex.split(command)
            variables = {}
            while "=" in words[0]:
                name, _, value = words.pop(0).partition("=")
                variables[name] = value
            program, *arguments = words
            return stack.enter_context(running(*PROGRAMS[program], *arguments, env=variables))

        yield start


def check_worker_leads_and_status_shows_it(paste):
    workers = [paste("politics run mailer.py --store local://") for _ in range(2)]

    def printed():
        return [worker for worker in workers if any("Dear Bob" in line for line in worker.lines)]

    def status_that_shows(text):
        status, output = paste("politics status").result()
        assert status == 0
        return output if re.search(text, output) else None

    until(printed, "a leader's letters")
    pids = "|".join(str(worker.popen.pid) for worker in workers)
    # A stall can use up the moment in which one `status` listens for the members.
    output = until(lambda: status_that_shows(rf":({pids}) leader"))
    assert "mailer" in output
    shown_columns = README.partition("$ politics status\n")[2].splitlines()[0].split()
    header = next(line.split() for line in output.splitlines() if line.startswith("group "))
    if "mDNS" in output:  # the workers of a parallel test add rows, and a column that tells them from ours
        header = [column for column in header if column != "source"]
    assert header == shown_columns, output
    log = "\n".join(line for worker in workers for line in worker.lines)
    iterations = re.findall(r"running iteration (\d+)", log)
    assert iterations
    assert len(iterations) == len(set(iterations)), log


def check_scheduler_runs_its_job(paste):
    scheduler = paste("politics run billing.py --store local://")
    until(lambda: any(line.strip() == "billing" for line in scheduler.lines), "the job's output")


def check_lookup_and_borrow(paste):
    paste("python printer.py")
    assert paste("python client.py").result() == (0, "printed a memo\nprinted the payroll")
