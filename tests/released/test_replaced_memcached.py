"""Workers of 0.6.0 and of today go through the replacement of their memcached by an old, empty server."""

import signal

import pytest

from tests.released import packages_of
from tests.support.processes import ROOT
from tests.support.programs.token_worker import now
from tests.support.servers.memcached import Memcached
from tests.support.servers.proxy import Proxy
from tests.support.waiting import until

TTL = 3.0


@pytest.mark.parametrize("first_to_arrive", ["0.6.0", "today"])
def test_new_workers_never_overlap_each_other(make_stage, first_to_arrive):
    """The leader keeps the old address, as with a stale DNS cache. The standbys follow the name."""
    programs = f"PYTHONPATH={ROOT / 'tests' / 'released'}"
    released = ("env", f"--chdir={packages_of('0.6.0')}", programs)
    today = ("env", programs)
    with Memcached() as replacement, Memcached() as old, Proxy(old.port) as name:
        url = f"memcached://127.0.0.1:{name.port}?timeout=1"
        stage = make_stage(url, program="member", announce=False, lease_ttl=TTL)
        (leader,) = stage.start(within=today, store=f"{old.url}?timeout=1")
        stage.wait("claim", who=leader.name)
        (standby,) = stage.start(within=today)
        (older,) = stage.start(within=released)
        for process in (standby, older):
            stage.log(process.name, "standing by")
        until(lambda: int(replacement.stats()["uptime"]) > TTL + 4, "a replacement that is older than the lease")

        # 0.6.0 would take the lease at once, and so keep the new standby from being put to the test.
        older.send(signal.SIGSTOP)
        if first_to_arrive == "0.6.0":
            assert replacement.ask("set politics-identity 0 0 6\r\nlegacy") == "STORED"
        stage.wait("claim", after=now())
        old.stop()
        name.target = replacement.port
        name.cut()
        succession = stage.wait("claim", who=standby.name)
        assert succession["t"] > max(claim["until"] for claim in stage.events("claim", who=leader.name))

        older.send(signal.SIGCONT)
        stage.wait("claim", who=standby.name, after=now())
        stopped_at = standby.send(signal.SIGTERM)
        assert stage.wait("claim", who=older.name, after=stopped_at)["fence"] > succession["fence"]
        stage.end()
