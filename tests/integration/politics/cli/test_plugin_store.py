"""The commands and the registry on a store of another package."""

import json

import pytest

from election import open_register
from politics import Registry
from politics.ops.doctor import probe
from politics.ops.doctor.checks import check_store
from politics.ops.doctor.findings import Level
from tests.support.commands import politics
from tests.support.plugin_store import ENTRY_POINTS, install
from tests.support.waiting import SOON


@pytest.fixture(autouse=True)
def installed(tmp_path, monkeypatch):
    install(tmp_path, "acme", ENTRY_POINTS)
    monkeypatch.syspath_prepend(tmp_path)


@pytest.mark.parametrize(("user", "reason"), [("me", "no route"), ("stranger", "login refused")])
def test_status_fails_if_a_store_without_names_does(tmp_path, user, reason):
    url = f"acme-2://{user}:hush@localhost{tmp_path}/absent/cells?sig=hush&prefix=plugin-down"
    result = politics("status", "--store", url)
    assert result.status == 1
    assert reason in result.said
    assert "hush" not in result.said


def test_status_does_not_call_a_store_without_names_empty(tmp_path):
    url = f"acme-2://{tmp_path}/cells?prefix=plugin-idle"
    result = politics("status", "--store", url)
    assert "cannot list" in result.said
    assert "no groups" not in result.said
    assert json.loads(politics("status", "--json", "--store", url).out) == []


@pytest.mark.parametrize(
    ("scheme", "status", "words"), [("acme-2", 1, "remove()"), ("removing", 1, "names()"), ("complete", 0, "no unused")]
)
def test_forget_names_the_method_that_it_lacks(tmp_path, scheme, status, words):
    result = politics("forget", "--unused-for", "30d", "--store", f"{scheme}://{tmp_path}/cells")
    assert result.status == status
    assert words in result.said


@pytest.mark.parametrize(("scheme", "levels"), [("acme-2", [Level.ADVICE]), ("complete", [])])
def test_doctor_warns_of_restores_without_generations(tmp_path, scheme, levels):
    register = open_register(f"{scheme}://localhost{tmp_path}/cells")
    findings = list(check_store(register, True, 10, []))
    assert [finding.level for finding in findings if "restore" in finding.text] == levels
    assert {finding.subject for finding in findings} == {scheme}
    assert probe.measure_store_hosts(register) == []


def test_stores_that_differ_in_an_option_have_their_own_services(tmp_path):
    url = f"acme-2://{tmp_path}/cells?table="
    with Registry(store=f"{url}one") as one, Registry(store=f"{url}two") as two:
        one.register("Site", url="http://localhost:1/one")
        two.register("Site", url="http://localhost:1/two")
        with Registry(store=f"complete://{tmp_path}/cells?table=two") as client:
            assert client.find("Site", timeout=SOON) == "http://localhost:1/two"
