"""Counts in messages."""

from election.values.plurals import counted


def test_only_one_takes_the_singular() -> None:
    assert [counted(count, "job") for count in (0, 1, 2000)] == ["0 jobs", "1 job", "2,000 jobs"]
