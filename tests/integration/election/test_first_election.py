"""A new SQLite file elects a leader without waiting, unless a writer of an earlier file is alive."""

import contextlib
import logging
import shutil
import subprocess
import sys

import pytest

from election import Candidate, LeasePolicy, open_register
from election.stores.sqlite.presence import WriterPresence
from tests.released import PREVIOUS, unpack
from tests.support.processes import run

HOUR = LeasePolicy(ttl=3600)
LEADER = """
import sys
from election import Candidate, LeasePolicy, open_register
candidate = Candidate(open_register(sys.argv[1]), "other", LeasePolicy(ttl=0.5), renew_with=lambda *_: None)
term = candidate.campaign()
print("elected", flush=True)
sys.stdin.read()
"""


@pytest.fixture
def url(tmp_path):
    return f"sqlite:///{tmp_path}/state/politics/leases.db"


@pytest.fixture
def attempt():
    """Return a function that makes one attempt, through a register that stays open until the test ends."""
    with contextlib.ExitStack() as stack:

        def attempt(url):
            register = stack.enter_context(contextlib.closing(open_register(url)))
            return Candidate(register, "billing", HOUR, renew_with=lambda *_: None).attempt()

        yield attempt


def start_leader(url, directory, within=()):
    command = [*within, sys.executable, "-c", LEADER, url]
    leader = subprocess.Popen(command, cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert leader.stdout.readline() == b"elected\n"
    return leader


def test_first_attempt_wins_although_others_have_opened_the_file(attempt, url):
    with contextlib.closing(open_register(url)) as reader:
        reader.read("billing")
        assert attempt(url).valid
        assert not reader.remembers(60)


@pytest.mark.parametrize("release", [None, PREVIOUS])
def test_file_deleted_under_a_live_leader_is_waited_out(attempt, url, tmp_path, release, caplog):
    with start_leader(url, unpack(release, tmp_path / release) if release else tmp_path):
        shutil.rmtree(tmp_path / "state")
        with caplog.at_level(logging.INFO, "election"):
            assert attempt(url) is None
    (line,) = [message for message in caplog.messages if "waiting" in message]
    assert "3636 s" in line
    assert "leases.db is new" in line


def test_file_deleted_after_its_leader_exited_is_not_waited_out(attempt, url, tmp_path):
    with start_leader(url, tmp_path):
        pass
    shutil.rmtree(tmp_path / "state")
    assert attempt(url).valid


def test_valid_term_counts_even_if_its_register_has_closed_the_file(attempt, url, tmp_path, monkeypatch):
    register = open_register(url)
    term = Candidate(register, "billing", HOUR, renew_with=lambda *_: None).attempt()
    register.close()
    shutil.rmtree(tmp_path / "state")
    assert attempt(url) is None

    shutil.rmtree(tmp_path / "state")
    monkeypatch.setattr(WriterPresence, "may_have_writers", lambda _: False)  # the rule, broken on purpose
    assert attempt(url).valid
    assert term.valid


def in_container(volume, mount_point):
    """Return a command prefix that bind-mounts `volume`, in its own mount and PID namespaces."""
    mount_point.mkdir()
    unshare = ["unshare", "--map-root-user", "--mount", "--pid", "--kill-child", "--mount-proc"]
    return [*unshare, "sh", "-c", 'mount --bind "$1" "$2" && shift 2 && exec "$@"', "sh", volume, mount_point]


@pytest.mark.parametrize("release", [None, PREVIOUS])
def test_volume_recreated_under_a_leader_in_a_container_is_waited_out(attempt, tmp_path, release):
    volume, mounted = tmp_path / "the volume", tmp_path / "in container"
    volume.mkdir()
    code = unpack(release, tmp_path / release) if release else tmp_path
    with start_leader(f"sqlite:///{mounted}/state/leases.db", code, in_container(volume, mounted)):
        shutil.rmtree(volume)
        assert attempt(f"sqlite:///{volume}/state/leases.db") is None
        assert attempt(f"sqlite:///{volume}/other/leases.db").valid


def test_new_container_waits_for_a_leader_whose_process_it_cannot_see(tmp_path):
    (volume := tmp_path / "volume").mkdir()

    def starts_clean(name):
        shutil.rmtree(volume)
        volume.mkdir()
        check = f"import election; print(election.open_register('sqlite:///{name}/leases.db').started_clean())"
        return run(*in_container(volume, tmp_path / name), sys.executable, "-c", check, cwd=tmp_path) == "True\n"

    with start_leader("sqlite:///first/leases.db", tmp_path, in_container(volume, tmp_path / "first")):
        assert not starts_clean("second")
    assert starts_clean("third")
