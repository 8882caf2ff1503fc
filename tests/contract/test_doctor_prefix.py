"""`politics doctor` measures the leases under the prefix of its URL."""

import uuid

from politics.ops.doctor.checks import check_store
from tests.contract.conftest import each_store


@each_store(lambda kind: kind.shared and not kind.forgets and not kind.quorum)
def test_doctor_counts_the_leases_under_a_prefix(stores, opened):
    separator = "&" if "?" in stores.url else "?"
    register = opened(f"{stores.url}{separator}prefix={uuid.uuid4().hex}")
    for name in "abc":
        register.swap(name, b"", None)
    said = " ".join(finding.text for finding in check_store(register, True, 10, []))
    assert " 3 leases" in said
    assert "no-op write" in said or "is writable" in said


@each_store(lambda kind: kind.shared and not kind.forgets and not kind.quorum)
def test_doctor_tests_a_write_under_a_new_prefix_and_leaves_nothing(stores, opened):
    opened(stores.url).swap(uuid.uuid4().hex, b"", None)
    separator = "&" if "?" in stores.url else "?"
    register = opened(f"{stores.url}{separator}prefix={uuid.uuid4().hex}")
    said = " ".join(finding.text for finding in check_store(register, True, 10, []))
    assert " 0 leases" in said
    assert "no-op write" in said or "is writable" in said
    assert list(register.names()) == []
