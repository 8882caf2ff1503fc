"""Only `suggest` builds a command for the user to run, because it requires the store."""

import ast
import re

import pytest

from politics.cli import COMMANDS
from tests.support.processes import ROOT

COMMAND = re.compile(rf"(?<![\w./=-])politics ({'|'.join(COMMANDS)}|\{{)(?!\w)")
MENTION = re.compile(r"(?<!see )(?<!check )`politics [a-z]+( --[a-z-]+)*`", re.IGNORECASE)
"""Only names a command, as in "Shown by `politics services`". It has no argument that could go to the wrong store."""
NOT_ADVICE = {"politics/cli/__init__.py", "politics/cli/demo/demo.py", "politics/ops/doctor/probe.py"}
"""The version, the demo's own commands, and a key in the store."""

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
    return {command for text in strings(source) for command in COMMAND.findall(MENTION.sub("", text))}


def test_no_message_builds_its_own_command():
    modules = [path for package in ("politics", "election", "discovery") for path in (ROOT / package).rglob("*.py")]
    sources = {path.relative_to(ROOT).as_posix(): path.read_text() for path in modules}
    found = {name: commands_in(source) for name, source in sources.items() if name not in NOT_ADVICE}
    assert {name: commands for name, commands in found.items() if commands} == {}, "use election.values.commands"


def test_dashboard_scripts_build_no_command():
    scripts = [*(ROOT / "politics/ops/dashboard/page").glob("*.js")]
    assert scripts
    assert [script.name for script in scripts if COMMAND.search(script.read_text())] == []


@pytest.mark.parametrize(
    "source",
    [
        'f"Run `politics resume {name}`"',
        '"See `politics status`"',
        'log.info("see politics resume %s", name)',
        'f"politics {verb} x"',
    ],
)
def test_handmade_command_is_noticed(source):
    assert commands_in(f"print({source})")
