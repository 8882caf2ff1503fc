"""The commands that import an application respect its logging configuration."""

import json
import re
import sys
from pathlib import Path

import pytest

from tests.support.processes import running
from tests.support.waiting import until

APPLICATION = """
import logging, pathlib, sys
{set_up}

def send():
    logging.getLogger("shop").debug("details")
    logging.getLogger("shop").info("sent")
    logging.getLogger("shop").warning("bounced")
    pathlib.Path("done").touch()
"""
ENTRY_POINTS = {
    "run": """
from politics import TokenWorker

class Mailer(TokenWorker):
    group, iteration_length, lease_ttl, announce = "mailer", 3600, 1.0, False

    def perform(self):
        send()
""",
    "work": """
from politics.jobs import Jobs

jobs = Jobs("sqlite:///jobs.db")
jobs.task(send).later()
""",
    "share": """
def server():
    send()
    return {}
""",
}
TO_FILE = "logging.basicConfig(filename='shop.log', level='DEBUG', format='own %(message)s')"


def console_of(folder: Path, command: str, set_up: str) -> str:
    """Run a command until the application has logged, and return its stdout and stderr."""
    name, *options = command.split()
    (folder / "shop.py").write_text(APPLICATION.format(set_up=set_up) + ENTRY_POINTS[name])
    words = [sys.executable, "-m", "politics", name, "shop.py", *options]
    with running("env", "-C", folder, *words, env={"POLITICS_STORE": f"sqlite:///{folder}/leases.db"}) as process:
        until((folder / "done").exists, "the job")
        assert process.stop() == 0
        return process.result()[1]


@pytest.mark.parametrize("command", ["run", "work", "work --processes 1", "share"])
def test_basic_config_chooses_file_level_and_format(tmp_path: Path, command: str) -> None:
    assert "bounced" not in console_of(tmp_path, command, TO_FILE)
    assert "own details\n" in (tmp_path / "shop.log").read_text()


@pytest.mark.parametrize("command", ["run", "work --processes 1"])
def test_explicit_options_apply_beside_a_log_file(tmp_path: Path, command: str) -> None:
    console = console_of(tmp_path, f"{command} --log-level info --log-json", TO_FILE)
    assert "sent" in [json.loads(line)["message"] for line in console.splitlines()]
    written = (tmp_path / "shop.log").read_text()
    assert "own sent\n" in written
    assert "own details" not in written


def test_log_json_overrides_the_console_format(tmp_path: Path) -> None:
    console = console_of(tmp_path, "run --log-json", "logging.basicConfig(format='own %(message)s', level='WARNING')")
    records = map(json.loads, console.splitlines())
    assert {record["message"] for record in records if record["logger"] == "shop"} == {"bounced"}


@pytest.mark.parametrize("logger", ["logging", "logging.getLogger('shop')"])
def test_logging_during_the_import_keeps_the_default_format(tmp_path: Path, logger: str) -> None:
    console = console_of(tmp_path, "run", f"{logger}.info('imported')")
    assert console.count("imported") == 1
    assert re.search(r"^\d{4}-.* INFO \d+ sent$", console, re.MULTILINE)
    assert "INFO:shop:" not in console
