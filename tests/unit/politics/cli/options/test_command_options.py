"""Rules that apply to the options and help of every command."""

import sys

import pytest

from politics import cli
from politics.settings import heartbeat
from tests.support.commands import politics
from tests.support.processes import running

pytestmark = pytest.mark.slow


def test_every_duration_option_has_the_same_syntax():
    options = [(name, option) for name in cli.COMMANDS for option in cli.load(name).params]
    assert [option.opts for _, option in options if option.metavar in ("SECONDS", "TIME")] == []
    durations = [(name, option.opts[0]) for name, option in options if option.metavar == "DURATION"]
    assert {("lock", "--wait"), ("run", "--lease-ttl"), ("work", "--grace"), ("borrow", "--ttl")} <= set(durations)
    assert "90s" in politics("resign", "--help").out
    for name, flag in durations:
        for text in ("86400", "86400s", "1440m", "24h", "1d"):
            parsed = cli.load(name).make_context(name, [flag, text], resilient_parsing=True).params
            assert parsed[flag[2:].replace("-", "_")] == 86_400, (name, flag, text)


@pytest.mark.parametrize("text", ["soon", "-1", "nan"])
def test_invalid_duration_is_a_usage_error(text):
    result = politics("lock", "x", "--store", "memory://", "--wait", text, "--", "true")
    assert result.status == 2
    assert "--wait" in result.err


def test_heartbeat_variable_takes_a_unit(monkeypatch):
    monkeypatch.setenv("POLITICS_HEARTBEAT", "0.5m")
    assert heartbeat() == 30


WITHOUT_EXTRAS = """
import sys
sys.modules.update(dict.fromkeys(["sqlalchemy", "starlette", "uvicorn", "prometheus_client", "redis", "psycopg"]))
from politics.cli import COMMANDS
from tests.support.commands import politics
for words in [*COMMANDS, "jobs list"]:
    assert politics(*words.split(), "--help").status == 0, words
for words in ["work app.py:jobs", "jobs stats", "jobs list"]:
    result = politics(*words.split())
    assert result.status == 2 and "'jobs' extra" in result.err, result
"""


def test_help_needs_no_extra():
    # -I: a fresh interpreter, in which no extra has been imported yet.
    with running(sys.executable, "-I", "-c", f"import sys; sys.path[:] = {sys.path!r}\n{WITHOUT_EXTRAS}") as process:
        assert process.result() == (0, "")
