"""The parts of the etcd store that need no server: detecting a restore, and the gateway's JSON."""

import pytest

from election.stores.etcd.generation import Generation, MemberState, lower_bound, parse_generation, was_restored
from election.stores.etcd.operations import compare, first_entry

STORED = Generation("a" * 32, "1", 5)


@pytest.mark.parametrize(
    ("kept", "first", "second", "seen", "expected"),
    [
        (None, MemberState("1", 100, 110), MemberState("1", 100, 110), 0, True),
        (STORED, MemberState("1", 100, 110), MemberState("1", 100, 110), 0, False),
        (STORED, MemberState("1", 100, 105), MemberState("1", 100, 105), 100, False),
        (STORED, MemberState("1", 100, 104), MemberState("1", 100, 104), 0, False),  # an entry that is not counted yet
        (STORED, MemberState("1", 100, 5), MemberState("1", 100, 5), 0, True),
        (STORED, MemberState("1", 100, 110), MemberState("1", 100, 110), 101, True),
        (STORED, MemberState("2", 100, 110), MemberState("2", 100, 110), 0, True),
        (STORED, MemberState("1", 100, None), MemberState("1", 100, None), 0, False),
    ],
)
def test_restore_is_detected_by_cluster_id_revision_or_log_length(
    kept: Generation | None, first: MemberState, second: MemberState, seen: float, expected: bool
) -> None:
    assert was_restored(kept, first, second, seen) is expected


@pytest.mark.parametrize("applied", [110, None])
def test_new_generation_is_not_taken_for_a_restore_when_writes_land_between_the_samples(applied: int | None) -> None:
    first = MemberState("1", 100, applied)
    second = MemberState("1", 120, 130)
    written = Generation("a" * 32, "1", lower_bound(first, second))
    assert not was_restored(parse_generation(written.dump()), second, second, seen=120)


def test_comparison_with_an_empty_value_is_not_a_test_for_a_missing_key() -> None:
    assert compare("a", value=b"")["target"] == "VALUE"
    assert compare("a") == {"key": "YQ==", "target": "MOD", "result": "EQUAL", "mod_revision": "0"}


def test_fields_that_the_gateway_omits_are_read_as_empty() -> None:
    assert first_entry({}) is None
    assert first_entry({"kvs": [{"key": "YQ==", "mod_revision": "7"}]}) == (b"", 7)
