"""`politics doctor` on a store that elects leaders, but does not list its leases."""

import contextlib

import pytest

from election import open_register
from politics.ops.doctor.findings import Finding, Level
from politics.ops.doctor.probe import measure_store
from politics.ops.doctor.servers import check_generic_store
from tests.support.servers.redis import RedisServer


def findings_of(url: str) -> list[Finding]:
    with contextlib.closing(open_register(url)) as register:
        return list(check_generic_store(measure_store(register), ttl=60))


@pytest.mark.parametrize("query", ["", "?prefix=staging"])
@pytest.mark.parametrize("how", ["renamed", "forbidden"])
def test_redis_without_scan_gets_advice_and_the_other_checks(how: str, query: str) -> None:
    with RedisServer(*(("--rename-command", "SCAN", "") if how == "renamed" else ())) as server:
        if how == "forbidden":
            server.client.execute_command("ACL", "SETUSER", "default", "-scan")
        findings = findings_of(server.url + query)
    assert Level.DANGER not in {finding.level for finding in findings}
    assert [finding.level for finding in findings if "scan" in finding.text.lower()] == [Level.ADVICE]
    assert any("a read" in finding.text for finding in findings)


def test_redis_that_cannot_be_read_either_is_a_danger() -> None:
    with RedisServer() as server:
        server.client.execute_command("ACL", "SETUSER", "default", "-@read")
        assert [finding.level for finding in findings_of(server.url)] == [Level.DANGER]
