"""Output on real terminals of several widths: nothing is truncated, and no word is broken."""

import contextlib
import itertools
import os
import re
import secrets
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from discovery import Registry
from election import Candidate, LeasePolicy, open_register
from tests.support import warm
from tests.support.terminal import Terminal, terminal
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.nightly

POLITICS = Path(sys.executable).with_name("politics")

every_size = pytest.mark.parametrize(("columns", "rows"), [(80, 24), (200, 50)])


@pytest.fixture
def store(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/store.db"


@contextlib.contextmanager
def shown(*words: str, columns: int, rows: int, **environment: str) -> Iterator[Terminal]:
    """Run a command to completion on a terminal."""
    with terminal(POLITICS, *words, columns=columns, rows=rows, env=environment) as outcome:
        outcome.wait()
        yield outcome


@every_size
def test_doctor_wraps_between_words(store: str, columns: int, rows: int) -> None:
    no_mdns = {"POLITICS_INTERFACES": "203.0.113.1"}  # other tests may have workers on this host
    with shown("doctor", "--store", store, columns=columns, rows=rows, **no_mdns) as doctor:
        (spinner, *lines) = doctor.lines
        (fine, *_) = [line for line in lines if line.startswith("fine    clock: ")]
        below = [line for line in lines if not line.startswith(("fine    ", "advice  ", "danger  "))]
    assert "checking the store" in spinner
    assert all(len(line) <= columns or " " not in line.strip() for line in lines)  # a long path stays whole
    assert all(line.startswith("        ") and line[8] != " " for line in below if line.strip())
    assert "suitable" in fine
    assert any(line.strip() for line in below) or columns > 80


@every_size
def test_status_shows_the_leader_on_its_groups_line(old_store: str, columns: int, rows: int) -> None:
    group = f"group-{secrets.token_hex(4)}"
    with (
        contextlib.closing(open_register(old_store)) as register,
        Candidate(register, group, LeasePolicy(ttl=60.0)).campaign() as term,
        shown("status", group, "--store", old_store, columns=columns, rows=rows) as status,
    ):
        assert term.valid
        (line,) = [line for line in status.lines if line.startswith(group)]
        assert line.split()[1] == "active"
        assert line.endswith(f":{os.getpid()}")


@every_size
def test_services_list_and_watch(columns: int, rows: int) -> None:
    with Registry(f"shop{secrets.token_hex(4)}", interfaces=["127.0.0.1"]) as registry:
        registry.register("Stock", object(), "What there is")
        url = f"distributed://{registry.app}/Stock"

        def listed() -> str:
            """Return the line below the URL, or "" if a loaded host missed the service."""
            with shown("services", "--interface", "127.0.0.1", columns=columns, rows=rows) as services:
                return next((below for line, below in itertools.pairwise(services.lines) if line == url), "")

        below = until(listed)
        assert below.startswith("  remote://127.0.0.1:")
        assert below.endswith("  What there is")
        with terminal(POLITICS, "services", "--watch", "--interface", "127.0.0.1", columns=columns) as watch:
            watch.see(f"added  {url}")
            watch.see("remote://127.0.0.1:")
            watch.see("What there is")
            assert "False" not in watch.text


@every_size
def test_long_error_wraps_between_words(columns: int, rows: int) -> None:
    with shown("lookup", f"distributed://{'x' * 60}/Stock", "--timeout", "0", columns=columns, rows=rows) as lookup:
        lines = [line for line in lookup.lines if not re.match("ignor.* announcement", line)]  # from other tests
        assert max(map(len, lines)) <= columns
        said = " ".join(line.strip() for line in lines)
    assert said.startswith("politics: ")
    assert f"{'x' * 60}/Stock" in said
    assert (len(lines) > 1) is (len(said) > columns)


@pytest.mark.parametrize("columns", [40, 80, 200])
def test_status_watch_does_not_truncate_the_leader(old_store: str, columns: int) -> None:
    group = "-".join(["group", *(secrets.token_hex(4) for _ in range(7))])
    with (
        contextlib.closing(open_register(old_store)) as register,
        Candidate(register, group, LeasePolicy(ttl=60.0)).campaign(),
        terminal(POLITICS, "status", group, "--watch", "--store", old_store, columns=columns) as watching,
    ):
        watching.see("store:")
        watching.type("\x03")
        assert watching.wait() == 130
        lines = [*itertools.takewhile(lambda line: not line.startswith("store:"), watching.lines)]
    assert max(map(len, lines)) <= columns
    assert f":{os.getpid()}" in "".join(lines).replace(" ", "")
    if columns == 200:
        header, row = lines[:2]
        assert header.index("leader") == row.rindex(" ") + 1


@pytest.mark.parametrize("closed", [">&-", "2>&-", ">&- 2>&-", "<&-"])
def test_lock_works_with_closed_standard_streams(old_store: str, tmp_path: Path, closed: str) -> None:
    command = f"exec '{POLITICS}' lock a --store '{old_store}' -- touch '{tmp_path}/ran' {closed}"
    assert warm.run(["sh", "-c", command], timeout=DEADLINE).returncode == 0
    assert (tmp_path / "ran").exists()


def test_full_disk_is_reported_once() -> None:
    """Short output is only written at exit, as in `politics next … > file`."""
    with open("/dev/full", "w") as full:
        done = warm.run([POLITICS, "next", "@daily"], stdout=full, stderr=subprocess.PIPE, text=True, timeout=DEADLINE)
    assert (done.returncode, done.stderr) == (1, "politics: Cannot write the output: No space left on device\n")


@pytest.mark.parametrize(("key", "status"), [("\x03", 130), ("\x04", 1), ("yes\n", 0), ("x\n", 1)])
def test_forget_confirmation_prompt(store: str, key: str, status: int) -> None:
    with contextlib.closing(open_register(store)) as register:
        register.swap("pork", b"garbage", None)
        with terminal(POLITICS, "forget", "pork", "--store", store) as asking:
            asking.see("[y/N]")
            asking.await_reading()
            asking.type(key)
            assert asking.wait() == status
        assert (register.read("pork").data == b"garbage") is (status != 0)  # type: ignore[union-attr]
        assert "Abort" not in asking.text


@pytest.mark.parametrize("moment", ["three workers", "standby"])
def test_ctrl_c_during_demo_start_up_is_quiet(moment: str) -> None:
    with terminal(POLITICS, "demo") as demo:
        demo.see(moment)
        demo.type("\x03")
        assert demo.wait() == 130
        assert "Traceback" not in demo.text
        for pid in re.findall(r"(?:Alice|Bob|Carol) +(\d+)", "\n".join(demo.lines)):
            until(lambda pid=pid: not Path(f"/proc/{pid}").exists(), "the end of a worker")  # type: ignore[misc]
