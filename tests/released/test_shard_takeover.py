"""Shard workers of 1.9.0 and of this version take turns with a record that passes `term.takeover` on."""

import json
import os
import subprocess
import sys

import pytest

from politics import ShardWorker
from tests.released import packages_of, releases_from
from tests.support.processes import ROOT
from tests.support.samples import load_sample, record_of
from tests.support.waiting import DEADLINE

OLD = "1.9.0"
NEW = "today"

OWNER = """
import json, os, sys, threading
from politics import ShardWorker

store, role = sys.argv[1:]
ready = threading.Event()

class Indexer(ShardWorker):
    group, shards, announce = "index", 1, False

    def on_assigned(self, shard, term):
        if role == "hands on":
            ready.set()
            term.lost.wait()

    def perform(self, shard, term):
        print(json.dumps(term.takeover), flush=True)
        if role == "dies":
            os._exit(0)
        ready.set()
        term.lost.wait()

# Only the lease that has to expire is short.
with Indexer(store=store, lease_ttl=4 if role == "dies" else 60):
    ready.wait()
"""


@pytest.fixture
def own(old_store, tmp_path):
    """A function that lets one process own the shard, and returns the `term.takeover` of its calls of `perform`."""

    def run(version, role):
        packages = ROOT if version == NEW else packages_of(version)
        env = os.environ | {"PYTHONPATH": str(packages)}
        command = [sys.executable, "-c", OWNER, old_store, role]
        owner = subprocess.run(command, cwd=tmp_path, env=env, check=True, stdout=subprocess.PIPE, timeout=DEADLINE)
        return [json.loads(line) for line in owner.stdout.splitlines()]

    return run


def test_flag_of_an_old_workers_death_is_passed_on_and_then_ends(own):
    own(OLD, "dies")
    assert own(NEW, "hands on") == []
    assert own(NEW, "works") == [True]
    assert own(OLD, "works") == [False]
    assert own(NEW, "works") == [False]


def test_old_worker_takes_a_record_with_the_flag_and_drops_it(own, old_store):
    own(NEW, "dies")
    assert own(NEW, "hands on") == []
    assert record_of(old_store, "index/0").note["takeover"] is True
    assert own(OLD, "works") == [False]
    assert "takeover" not in record_of(old_store, "index/0").note
    assert own(NEW, "works") == [False]


def test_old_worker_still_learns_of_a_new_workers_death(own):
    own(NEW, "dies")
    assert own(OLD, "works") == [True]
    assert own(NEW, "works") == [False]


@pytest.mark.parametrize("release", releases_from("1.9.1"))
def test_stored_flag_reaches_the_next_owner(release, fake_store, fake_clock):
    """`data/1.9.1/write.py` shows what the sample contains."""
    flags = []

    class Indexer(ShardWorker):
        group = "index"
        shards = 1

        def perform(self, shard, term):
            flags.append(term.takeover)
            term.lost.wait()

    load_sample(fake_store, release, "shard_takeover")
    with Indexer():
        fake_clock.advance(3)  # less than a lease, so this owner has seen no lease expire
    assert flags == [True]
