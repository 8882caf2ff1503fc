"""The commands under unusual variables. Some are read at import, so `env` starts a new interpreter for each."""

import json
import sys
from pathlib import Path

import pytest

from discovery.rings import RingServer
from tests.support import commands
from tests.support.processes import running
from tests.support.terminal import terminal

POLITICS = (sys.executable, "-m", "politics")


@pytest.fixture
def store(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/store.db"


def test_error_is_printed_with_zero_columns() -> None:
    with running("env", "COLUMNS=0", *POLITICS, "history", "report", "--store", "nonsense://") as process:
        status, output = process.result()
    assert status == 2
    assert "nonsense" in output


def test_zero_size_means_the_size_of_the_terminal() -> None:
    code = "from politics.cli.output.terminal import err, out; out.print(*out.size, *err.size)"
    with terminal("env", "COLUMNS=0", "LINES=0", sys.executable, "-c", code, columns=61, rows=17) as shown:
        assert shown.wait() == 0
    assert shown.lines == ["61 17 61 17"]


def test_doctor_keeps_its_spinner_out_of_json_and_pipes(store: str) -> None:
    command = ("env", "FORCE_COLOR=1", "TERM=xterm", *POLITICS, "doctor", "--store", store)
    with terminal(*command, "--json") as shown, running(*command) as piped:
        shown.wait()
        _, output = piped.result()
    assert json.loads(shown.text)
    assert "clock:" in output
    assert "checking the store" not in output


@pytest.mark.parametrize(
    ("secret", "options", "status"), [("", (), 1), ("${SECRET}", (), 2), ("${SECRET}", ("--secret", "given"), 1)]
)
def test_unexpanded_secret_is_refused_unless_overridden(secret: str, options: tuple[str, ...], status: int) -> None:
    with RingServer(port=0, host="127.0.0.1", announce=False) as ring:
        words = ("lookup", "Stock", "--ring", f"127.0.0.1:{ring.port}", "--timeout", "0", *options)
        assert commands.politics(*words, POLITICS_SECRET=secret).status == status
