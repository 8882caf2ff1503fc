"""The verdict of `chaos --job` on the job's own writes."""

from pathlib import Path

import pytest

from tests.hosts.writes import COMMAND, ELECTION, JOB, Write, append, read, violations


def term(fence: int) -> list[Write]:
    return [Write(fence, ELECTION), Write(fence, JOB), Write(fence, COMMAND)]


@pytest.mark.parametrize("stale", [JOB, COMMAND])
@pytest.mark.parametrize("successor", [ELECTION, JOB, COMMAND])
def test_write_after_any_sign_of_a_successor_is_an_overlap(stale: str, successor: str) -> None:
    writes = [*term(7), *term(8), Write(9, successor), Write(8, stale)]
    (violation,) = violations(writes)
    assert stale in violation


def test_late_report_of_an_election_is_no_overlap() -> None:
    writes = [*term(7), *term(9), Write(8, ELECTION)]
    assert violations(writes) == []


@pytest.mark.parametrize("writes", [[], term(7), [Write(7, JOB), Write(8, JOB)], [*term(7), Write(8, COMMAND)]])
def test_run_fails_unless_the_job_and_its_command_wrote_in_two_terms(writes: list[Write]) -> None:
    assert violations(writes)


def test_partial_lines_are_not_read(tmp_path: Path) -> None:
    path = tmp_path / "writes"
    append(path, 17, JOB)
    append(path, 18, COMMAND)
    with path.open("a") as file:
        file.write("19 j")
    assert read(path) == [Write(17, JOB), Write(18, COMMAND)]
    assert read(path, offset=1) == [Write(18, COMMAND)]
