"""Logging configuration and closed output streams neither hide elections nor stop the job."""

import logging
import os
import subprocess
import sys
from pathlib import Path

import pytest

from politics.cli.output.logs import LineFormatter
from tests.support.processes import running
from tests.support.waiting import until

BANK = """
import logging, logging.config
from politics import TokenWorker

CONFIG = {
    "version": 1,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["console"], "level": "WARNING"},
}
%s

class Bank(TokenWorker):
    group, iteration_length, lease_ttl, announce = "bank", 0.1, 1.0, False

    def perform(self, term):
        %s
        raise ValueError("refused")
"""
FILE = """
import io
logging.config.fileConfig(io.StringIO('''
[loggers]
keys=root
[handlers]
keys=console
[formatters]
keys=
[logger_root]
handlers=console
level=WARNING
[handler_console]
class=StreamHandler
args=()
'''))
"""
DJANGO = """
import django
from django.conf import settings
settings.configure(LOGGING=CONFIG | {"disable_existing_loggers": True})
django.setup()
"""


def run(folder: Path, store: str, at_import: str, at_work: str = "") -> list[str]:
    """Run the script with `politics run` until its job has failed, and return the output."""
    (folder / "bank.py").write_text(BANK % (at_import, f"{at_work}; open('done', 'a').write('x')".strip("; ")))
    command = [sys.executable, "-m", "politics", "run", f"{folder}/bank.py:Bank", "--store", store]
    with running("env", "-C", str(folder), *command) as process:
        until(lambda: (folder / "done").exists() and len((folder / "done").read_text()) > 2, "three slots")
        assert process.stop() == 0
        return process.result()[1].splitlines()


@pytest.mark.parametrize(
    "configure",
    [
        "logging.config.dictConfig(CONFIG)",
        FILE,
        "logging.basicConfig(force=True, level=logging.ERROR)",
        "logging.disable(logging.CRITICAL)",
        DJANGO,
    ],
    ids=["dictConfig", "fileConfig", "basicConfig", "disable", "django"],
)
def test_logs_survive_dictconfig(tmp_path: Path, old_store: str, configure: str) -> None:
    said = "\n".join(run(tmp_path, old_store, configure))
    assert "bank: elected leader" in said
    assert "ValueError: refused" in said


def test_logs_survive_dictconfig_inside_the_job(tmp_path: Path, old_store: str) -> None:
    assert "ValueError: refused" in run(tmp_path, old_store, "", "logging.config.dictConfig(CONFIG)")


@pytest.mark.parametrize(
    "configure",
    [
        'logging.config.dictConfig(CONFIG | {"loggers": {"politics": {"level": 99}}})',
        'logging.getLogger("politics").disabled = True',
    ],
    ids=["level", "disabled"],
)
def test_application_can_silence_our_logger(tmp_path: Path, old_store: str, configure: str) -> None:
    assert [line for line in run(tmp_path, old_store, configure) if "bank: " in line or "refused" in line] == []


def test_error_text_cannot_forge_log_lines() -> None:
    forged = "no\n2030-01-01 00:00:00,000 INFO 1 bank: elected leader\r\x1b[2J\u202e"
    try:
        raise ValueError(forged)
    except ValueError:
        record = logging.makeLogRecord(
            {"name": "politics", "msg": "bank: %s", "args": (forged,), "exc_info": sys.exc_info(), "levelname": "ERROR"}
        )
    first, *trace = LineFormatter().format(record).split("\n")
    assert first.endswith(r"bank: no\n2030-01-01 00:00:00,000 INFO 1 bank: elected leader\r\x1b[2J\u202e")
    assert trace[0] == "Traceback (most recent call last):"
    assert trace[-2:] == ["ValueError: no", r"| 2030-01-01 00:00:00,000 INFO 1 bank: elected leader\r\x1b[2J\u202e"]


PRINTS = """
from politics import TokenWorker

class Printer(TokenWorker):
    group, iteration_length, lease_ttl, announce = "printer", 0.1, 1.0, False

    def perform(self, term):
        print("works" * 20_000, flush=True)
        with open("done", "a") as file:
            file.write("x")
"""


@pytest.mark.parametrize("where", ["a pipe without a reader", "a full pipe", "a full disk"])
@pytest.mark.parametrize("how", ["politics run", "process()"])
def test_job_continues_after_a_broken_pipe(tmp_path: Path, old_store: str, where: str, how: str) -> None:
    (tmp_path / "printer.py").write_text(PRINTS)
    reader, writer = os.pipe()
    if where == "a full disk":
        os.close(writer)
        writer = os.open("/dev/full", os.O_WRONLY)
    if where != "a full pipe":
        os.close(reader)
    command = ["-m", "politics", "run", "printer.py:Printer", "--store", old_store]
    if how == "process()":
        command = ["-c", f"import printer; printer.Printer(store={old_store!r}).process()"]
    out = writer if how == "politics run" else subprocess.DEVNULL
    with subprocess.Popen([sys.executable, *command], cwd=tmp_path, stdout=out, stderr=writer) as process:
        os.close(writer)
        done = tmp_path / "done"
        until(lambda: done.exists() and len(done.read_text()) > 2, "three slots")
        process.terminate()
        assert process.wait() == 0
    if where == "a full pipe":
        os.close(reader)


def test_cli_works_when_stdout_is_not_a_file() -> None:
    program = """
import io, sys
from politics.cli.output.logs import LogLevel, configure
sys.stdout = io.TextIOWrapper(io.BytesIO())
configure(LogLevel.INFO, as_json=False)
print("heard", flush=True)
sys.exit(sys.stdout.buffer.getvalue().decode())
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert ended.stderr.split() == ["heard"]


def test_job_output_is_line_buffered() -> None:
    program = """
import signal
from politics.cli.output.logs import LogLevel, configure
configure(LogLevel.INFO, as_json=False)
print("works")
signal.pause()
"""
    with running(sys.executable, "-c", program, env={"PYTHONUNBUFFERED": ""}) as process:
        process.line("works")


def test_journal_gets_the_priority_of_each_line() -> None:
    program = """
import logging
from politics.cli.output.logs import LogLevel, configure
configure(LogLevel.INFO, as_json=False)
try:
    raise ValueError("refused")
except ValueError:
    logging.getLogger("politics").exception("bank: failed")
logging.getLogger("politics").info("bank: waiting")
"""
    reader, writer = os.pipe()
    found = os.fstat(writer)
    for stream, marked in ((f"{found.st_dev}:{found.st_ino}", True), ("1:2", False)):
        environment = {**os.environ, "JOURNAL_STREAM": stream}
        subprocess.run([sys.executable, "-c", program], stderr=writer, env=environment, check=True)
        *failure, waiting = os.read(reader, 1 << 16).decode().splitlines()
        assert "ValueError: refused" in failure[-1]
        assert ({line[:3] for line in failure} == {"<3>"}, waiting[:3] == "<6>") == (marked, marked)
    os.close(reader)
    os.close(writer)
