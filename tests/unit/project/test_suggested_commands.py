"""Only `suggest` builds a command for the user to run, because it requires the store."""

import ast
import re

import pytest

from politics.cli import COMMANDS
from tests.support.processes import ROOT

COMMAND = re.compile(rf"(?<![\w./-])politics ({'|'.join(COMMANDS)}|\{{)(?!\w)")
# File -> the commands that its messages only name. They have no arguments, so they cannot change the wrong store.
MENTIONS = {
    "discovery/registry/lending/own_loans.py": "borrow lookup",
    "discovery/registry/transport.py": "doctor ring",
    "election/locks/parent_lock.py": "lock",
    "election/record.py": "forget",
    "election/stores/default_store.py": "status",
    "election/stores/kubernetes/session.py": "{",
    "election/testing/scenario.py": "forget",
    "politics/cli/__init__.py": "{",
    "politics/cli/borrow.py": "services",
    "politics/cli/demo/demo.py": "{ doctor",
    "politics/cli/forget.py": "status",
    "politics/cli/history.py": "status",
    "politics/cli/jobs/operate.py": "status",
    "politics/cli/jobs/work.py": "run",
    "politics/cli/loading/overrides.py": "run",
    "politics/cli/register.py": "register services",
    "politics/cli/schedules.py": "run",
    "politics/cli/services.py": "doctor",
    "politics/cli/status.py": "services",
    "politics/jobs/job.py": "work",
    "politics/monitoring/metrics/families.py": "status",
    "politics/ops/doctor/probe.py": "doctor",
    "politics/worker/cron/job_list.py": "status pause",
}

pytestmark = pytest.mark.slow


def strings(source):
    """Yield the strings in Python code, except docstrings. An f-string has `{` in place of each field."""
    nodes = [*ast.walk(ast.parse(source))]
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        match node:
            case ast.Constant(value=str(text)) if node not in docstrings:
                yield text
            case ast.JoinedStr(values=parts):
                yield "".join(part.value if isinstance(part, ast.Constant) else "{ " for part in parts)


def commands_in(source):
    return {command for text in strings(source) for command in COMMAND.findall(text)}


def test_no_message_builds_its_own_command():
    modules = [path for package in ("politics", "election", "discovery") for path in (ROOT / package).rglob("*.py")]
    sources = {path.relative_to(ROOT).as_posix(): path.read_text() for path in modules}
    found = {name: commands_in(source) - {*MENTIONS.get(name, "").split()} for name, source in sources.items()}
    assert {name: commands for name, commands in found.items() if commands} == {}, "use election.values.commands"


def test_dashboard_scripts_build_no_command():
    scripts = [*(ROOT / "politics/ops/dashboard/page").glob("*.js")]
    assert scripts
    assert [script.name for script in scripts if COMMAND.search(script.read_text())] == []


@pytest.mark.parametrize(
    "source",
    ['f"Run `politics resume {name}`"', 'log.info("see politics resume %s", name)', 'f"politics {verb} x"'],
)
def test_handmade_command_is_noticed(source):
    assert commands_in(f"print({source})")
