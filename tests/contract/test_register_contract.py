"""`RegisterContract` accepts a minimal custom store, and rejects wrong ones."""

import contextlib
import sys
import unittest
import uuid

import pytest

from election.testing import RegisterContract
from tests.released.public import members
from tests.support import outside_stores
from tests.support.processes import ROOT, run
from tests.support.servers.redis import RedisServer

pytestmark = pytest.mark.xdist_group("register-contract")

FROZEN = "test_requests_to_a_frozen_store_raise_in_time"
MISTAKES = [
    ("ChecksThenWrites", "test_racing_creators_have_one_winner", "atomic"),
    ("ChecksThenWrites", "test_swap_is_atomic_in_a_process_that_pauses", "atomic"),
    ("ChecksThenRemoves", "test_racing_remove_spares_a_cell_that_was_just_written", "atomic"),
    ("ValueAsVersion", "test_versions_never_repeat", "new version"),
    ("HashAsVersion", "test_versions_never_repeat", "new version"),
    ("CounterPerCell", "test_versions_do_not_restart_in_a_new_store", "data loss"),
    ("CounterPerServer", "test_versions_do_not_return_after_a_data_loss", "data loss"),
    ("CounterPerProcess", "test_write_of_another_process_is_visible_with_a_new_version", "same version"),
    ("ReadsVersionBack", "test_swap_is_atomic_in_a_process_that_pauses", "read it back"),
    ("CachesPerClient", "test_reads_are_not_cached", "cache"),
    ("CachesPerProcess", "test_write_of_another_process_is_visible_with_a_new_version", "cache"),
    ("IgnoresCase", "test_unusual_names_get_distinct_cells", "shares a cell"),
    ("CutsNames", "test_unusual_names_get_distinct_cells", "shares a cell"),
    ("StoresText", "test_arbitrary_bytes_round_trip", "changed"),
    ("ConstantIdentity", "test_identity_is_shared_by_clients_and_differs_between_stores", "same identity"),
    ("IdentityFromURL", "test_remembers_and_identity_reveal_a_data_loss", "URL"),
    ("ErrorAsMissing", FROZEN, "must raise"),
    ("ErrorAsConflict", FROZEN, "must raise"),
    ("AlwaysRemembers", "test_store_does_not_remember_longer_than_it_has_existed", "is True"),
    ("RemembersSinceOpened", "test_remembers_and_identity_reveal_a_data_loss", "is True"),
]
"""A class of `outside_stores`, a test that must reject it, and a keyword of the failure."""


@pytest.fixture(scope="module")
def server():
    with RedisServer() as server:
        yield server


@pytest.fixture(autouse=True)
def _installed(request, tmp_path, monkeypatch):
    metadata = tmp_path / "sample-1.0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: sample\nVersion: 1.0\n")
    (metadata / "entry_points.txt").write_text(f"[politics.stores]\nsample = {outside_stores.__name__}:connect\n")
    monkeypatch.syspath_prepend(tmp_path)
    if FROZEN in request.node.name:
        monkeypatch.setattr(outside_stores.Minimal, "timeout", 3)


class SampleContract(RegisterContract):
    kind = "Minimal"

    def new_store(self):
        return f"sample://{self.server.address}/{uuid.uuid4().hex}?kind={self.kind}"

    def lose_data(self, url):
        self.server.restart()

    @contextlib.contextmanager
    def freeze(self, url):
        self.server.freeze()
        try:
            yield
        finally:
            self.server.thaw()


class TestMinimalStore(SampleContract):
    @pytest.fixture(autouse=True)
    def _use_server(self, server):
        self.server = server


@pytest.mark.parametrize(("kind", "test", "keyword"), MISTAKES)
def test_wrong_store_is_rejected(server, capfd, kind, test, keyword):
    contract = SampleContract()
    contract.server = server
    contract.kind = kind
    with pytest.raises(AssertionError) as caught:
        getattr(contract, test)()
    assert keyword in str(caught.value) + capfd.readouterr().err


@pytest.mark.parametrize("test", [FROZEN, "test_versions_do_not_return_after_a_data_loss"])
def test_fault_is_skipped_without_its_hook(test):
    class WithoutHooks(RegisterContract):
        def new_store(self):
            return f"memory://{uuid.uuid4().hex}"

    with pytest.raises(unittest.SkipTest, match="define"):
        getattr(WithoutHooks(), test)()


def test_only_the_hooks_are_in_the_api_snapshot():
    assert set(members(RegisterContract)) == {"new_store", "lose_data", "freeze"}


def test_import_needs_no_pytest():
    code = "import sys; sys.modules['pytest'] = None; from election.testing import RegisterContract"
    run(sys.executable, "-c", code, cwd=ROOT)
