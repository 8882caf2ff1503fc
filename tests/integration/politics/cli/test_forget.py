"""`politics forget` for a removed job."""

import contextlib

from election import Candidate, open_register
from tests.support.commands import politics


def test_forgotten_job_is_ignored_until_it_runs_again(old_store):
    def run(*words):
        return politics(*words, "--store", old_store)

    with contextlib.closing(open_register(old_store)) as register:
        note = {"tick": 1_764_036_000_000, "work": "ran"}
        with Candidate(register, "shop/gone").campaign(plan=lambda _view: note):
            assert run("forget", "shop/gone", "--yes").status == 1
        assert "shop/gone" in run("status", "--json").out
        assert run("forget", "shop/gone", "--yes").status == 0
        assert "shop/gone" not in run("status", "--json").out
        Candidate(register, "shop/gone").campaign(plan=lambda _view: note).resign()
        assert "shop/gone" in run("status", "--json").out
