"""`TLS(reload=True)`: servers and clients whose files change while they run."""

import contextlib
import os
import pickle
import shutil
from pathlib import Path

import pytest

from discovery.errors import ConnectionLost
from discovery.remote import TLS, Client, Server
from tests.support.certificates import make_certificates
from tests.support.processes import python
from tests.support.tls import openssl
from tests.support.waiting import DEADLINE

FORKING = """
import os, sys
from discovery import Registry
from discovery.remote import TLS
os.chdir(sys.argv[1])
tls = TLS("server.pem", "server.key", "ca.pem", reload=True)
registry = Registry(store="memory://", interfaces=["127.0.0.1"], tls=tls)
os.remove("server.key")
os.chdir("..")
if os.fork():
    os.wait()
else:
    print(registry.lookup(registry.register("Upper", str.upper))("usable"))
"""


@pytest.fixture(autouse=True)
def folders(tmp_path, monkeypatch):
    """`old` and `new` each have a CA and its certificate. `live` starts as a copy of `old`."""
    monkeypatch.chdir(tmp_path)
    for name in ("old", "new"):
        os.mkdir(name)
        make_certificates(tmp_path / name)
    shutil.copytree("old", "live")


def mutual(folder, **options):
    return TLS(f"{folder}/server.pem", f"{folder}/server.key", f"{folder}/ca.pem", **options)


def install(folder):
    shutil.copytree(folder, "live", dirs_exist_ok=True)


@contextlib.contextmanager
def serving(tls):
    with Server("127.0.0.1", tls=tls) as server:
        yield server.serve(str.upper)


def answers(client, address):
    try:
        return client.proxy(address)("a") == "A"
    except ConnectionLost:
        return False


def admits(address, tls):
    with Client(tls=tls, connect_timeout=DEADLINE) as client:
        return answers(client, address)


@pytest.mark.parametrize("reload", [True, False])
def test_server_reloads_only_if_asked_and_keeps_open_connections(reload):
    with serving(mutual("live", reload=reload)) as address, Client(tls=mutual("old")) as connected:
        assert answers(connected, address)
        install("new")
        assert admits(address, mutual("new")) is reload
        assert admits(address, mutual("old")) is not reload
        assert answers(connected, address)


@pytest.mark.parametrize("reload", [True, False])
def test_client_reloads_only_if_asked(reload):
    with (
        serving(mutual("old")) as old,
        serving(mutual("new")) as new,
        Client(tls=mutual("live", reload=reload)) as client,
    ):
        install("new")
        assert answers(client, new) is reload
        assert answers(client, old) is not reload


def test_authority_is_trusted_only_while_it_is_in_the_file():
    clients = [TLS(f"{name}/server.pem", f"{name}/server.key", "old/ca.pem") for name in ("old", "new")]
    with serving(mutual("live", reload=True)) as address:
        assert [admits(address, tls) for tls in clients] == [True, False]
        shutil.copy("new/ca.pem", "live")
        assert [admits(address, tls) for tls in clients] == [False, True]


def test_swapped_symlink_is_followed_after_a_change_of_directory(tmp_path):
    os.symlink("old", "..data")
    for name in ("server.pem", "server.key", "ca.pem"):
        os.symlink(f"..data/{name}", name)
    with serving(mutual(".", reload=True)) as address:
        os.symlink("new", "..data_tmp")
        os.replace("..data_tmp", "..data")
        os.chdir("old")
        assert admits(address, mutual(tmp_path / "new"))


def test_each_half_finished_renewal_keeps_the_last_files_and_warns_once(own_log):
    tls = mutual("live", reload=True)
    with serving(tls) as address:
        for count, (before, after) in enumerate([("old", "new"), ("new", "old")], start=1):
            shutil.copy(f"{after}/server.pem", "live")
            assert admits(address, mutual(before))
            os.remove("live/server.key")
            assert admits(address, tls)
            install(after)
            assert admits(address, mutual(after))
            assert admits(address, tls)
            assert own_log.text.count("cannot reload") == count


def test_pipe_does_not_block_a_connection():
    with serving(mutual("live", reload=True)) as address:
        os.remove("live/server.key")
        os.mkfifo("live/server.key")
        assert admits(address, mutual("old"))


def test_reused_descriptor_is_not_read():
    with open("old/ca.pem") as first, open("new/ca.pem") as second:
        tls = TLS("old/server.pem", "old/server.key", f"/dev/fd/{first.fileno()}", reload=True)
        with serving(mutual("old")) as address, Client(tls=tls) as client:
            os.dup2(second.fileno(), first.fileno())
            assert answers(client, address)


def test_key_with_a_passphrase_never_prompts():
    with serving(mutual("live", reload=True)) as address:
        openssl(Path(), "pkey", "-in", "old/server.key", "-aes128", "-passout", "pass:word", "-out", "live/server.key")
        assert admits(address, mutual("old"))
        with pytest.raises(ValueError, match="Remove the passphrase"):
            Server("127.0.0.1", tls=mutual("live", reload=True))


def test_settings_in_use_can_be_pickled():
    tls = mutual("live", reload=True)
    with serving(tls):
        assert pickle.loads(pickle.dumps(tls)) == tls


def test_child_that_is_forked_during_a_renewal_has_the_last_good_files(tmp_path):
    with python(FORKING, str(tmp_path / "live")) as process:
        _, output = process.result()
    assert "USABLE" in output
