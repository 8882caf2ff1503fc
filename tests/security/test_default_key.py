"""If no key is set, only the same user on the same host can use a service. Each state directory stands for one host."""

import dataclasses
import os
import secrets
import stat
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from discovery import Registry, RingServer
from discovery.errors import BadSharedKey, ConnectionLost, NoSuchObject, ServiceNotFound, ServiceTaken
from discovery.remote import TLS, Address, Client, Server, by_value
from discovery.remote.access import key_file
from politics import Shared
from tests.support.certificates import make_certificates
from tests.support.commands import politics
from tests.support.processes import running
from tests.support.waiting import DEADLINE, until

PRINTER = """
import sys
from discovery import Registry
registry = Registry("office", store=sys.argv[1])
registry.register("Printer", ["a memo"])
registry.register("Admin", url="http://127.0.0.1:1")
print("ready")
registry.serve_forever()
"""
PRINTER_URL = "distributed://office/Printer"


@pytest.fixture(autouse=True)
def key_path(tmp_path, monkeypatch):
    """Make this process a new user, who has no key file yet."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "ours"))
    monkeypatch.setenv("HOME", str(tmp_path / "ours"))
    monkeypatch.setattr(key_file, "_keys_read", {})
    return key_file._key_path()


@pytest.fixture
def store(tmp_path):
    return f"sqlite:///{tmp_path}/board.db"


@pytest.fixture
def on_another_host(tmp_path):
    def start(code, *arguments, **variables):
        home = {"XDG_STATE_HOME": str(tmp_path / "theirs"), "HOME": str(tmp_path / "theirs")}
        return running(sys.executable, "-c", code, *arguments, env=home | variables)

    return start


def test_other_host_lists_a_service_but_cannot_use_it(on_another_host, store, key_path):
    with on_another_host(PRINTER, store) as printer, Registry(store=store) as registry:
        printer.line("ready")
        [listed] = until(lambda: registry.providers(PRINTER_URL))
        assert "key" in listed.unhealthy
        assert registry.services() == []
        with pytest.raises(ServiceNotFound, match="POLITICS_SHARED_KEY"):
            registry.lookup(PRINTER_URL, timeout=0)
        with pytest.raises(ServiceNotFound, match="POLITICS_SHARED_KEY"), registry.borrow(PRINTER_URL):
            pass
        with pytest.raises(ConnectionLost, match="POLITICS_SHARED_KEY"):
            registry.proxy(listed.service.url).copy()
        assert PRINTER_URL in politics("services", "--store", store).out
        assert not key_path.parent.exists()  # only a server creates it

        watch = registry.watch_providers((None, "Printer", None, None))
        printer.stop()
        assert [watch.get(DEADLINE).kind for _ in range(2)] == ["added", "removed"]


def test_outsider_neither_blocks_a_name_nor_receives_its_calls(on_another_host, store):
    with on_another_host(PRINTER, store) as outsider, Registry("office", store=store) as registry:
        outsider.line("ready")
        until(lambda: registry.providers(PRINTER_URL))
        registry.register("Printer", ["ours"])
        assert [registry.lookup(PRINTER_URL).copy() for _ in range(4)] == [["ours"]] * 4


def test_long_lookup_and_watch_each_log_the_missing_key_once(on_another_host, store, caplog):
    with on_another_host(PRINTER, store), ThreadPoolExecutor() as pool, Registry(store=store) as registry:
        pool.submit(registry.lookup, PRINTER_URL, timeout=None)
        until(lambda: "POLITICS_SHARED_KEY" in caplog.text and len(registry.providers()) == 2)
        registry.watch().close()
        assert caplog.text.count("POLITICS_SHARED_KEY") == 2


def test_client_can_start_before_the_server_that_creates_the_key(store, key_path):
    with Registry(store=store) as registry, running(sys.executable, "-c", PRINTER, store):
        assert registry.lookup(PRINTER_URL, timeout=DEADLINE).copy() == ["a memo"]
    assert stat.S_IMODE(key_path.stat().st_mode) == 0o600
    assert list(key_path.parent.glob("key*")) == [key_path]


def test_servers_that_start_together_agree_on_the_key(key_path):
    def key_after_start(_):
        with Server("127.0.0.1"):
            return key_path.read_bytes()

    with ThreadPoolExecutor(8) as pool:
        assert len(set(pool.map(key_after_start, range(8)))) == 1
    assert len(key_file._keys_read) == 1


def test_running_server_admits_new_clients_after_the_key_file_was_replaced(key_path):
    with Server("127.0.0.1") as server:
        address = server.serve(["a memo"])
        old_key = key_path.read_text()
        key_path.unlink()
        Server("127.0.0.1").start().close()
        assert key_path.read_text() != old_key
        for key in (old_key, key_path.read_text()):
            with Client(shared_key=key) as client:
                assert client.proxy(address).copy() == ["a memo"]


@pytest.mark.parametrize("fault", ["no home", "empty file", "readable by all"])
def test_server_without_a_usable_key_file_serves_only_its_own_process_on_loopback(fault, key_path, monkeypatch, caplog):
    if fault == "no home":
        monkeypatch.setenv("XDG_STATE_HOME", os.devnull)
        monkeypatch.setenv("HOME", os.devnull)
    else:
        key_path.parent.mkdir(parents=True)
        key_path.write_text("" if fault == "empty file" else secrets.token_hex(32))
        key_path.chmod(0o600 if fault == "empty file" else 0o644)
    with pytest.raises(BadSharedKey, match="POLITICS_SHARED_KEY"):
        Server("0.0.0.0").start()
    with Server("127.0.0.1") as server, Client() as client:
        assert client.proxy(server.serve(["a memo"])).copy() == ["a memo"]
    assert "POLITICS_SHARED_KEY" in caplog.text


def test_what_root_creates_belongs_to_the_owner_of_the_home(tmp_path, key_path, monkeypatch):
    if os.geteuid() == 0:
        os.chown(tmp_path, 1000, 1000)
    Server("127.0.0.1").start().close()
    assert {path.stat().st_uid for path in (key_path, key_path.parent, tmp_path / "ours")} == {tmp_path.stat().st_uid}


def test_every_call_without_a_key_is_rejected_as_such():
    with Server("127.0.0.1") as server, Client(shared_key="") as client:
        proxy = client.proxy(server.serve(["a memo"]))
        for _ in range(20):
            with pytest.raises(PermissionError, match="POLITICS_SHARED_KEY"):
                proxy.copy()
            assert client._pool._size == 0


def test_ring_admits_no_other_host(on_another_host):
    take = "import sys; from discovery import connect; connect(sys.argv[1]).take(('job',))"
    with RingServer(port=0, host="127.0.0.1", announce=False) as ring:
        ring.space.write(("job",))
        with on_another_host(take, Address("ring", "127.0.0.1", ring.port)) as outsider:
            assert "POLITICS_SHARED_KEY" in outsider.result()[1]
        assert ring.space.read_all(("job",)) == [("job",)]


@pytest.mark.parametrize("is_mutual", [True, False])
def test_only_mutual_tls_replaces_the_key(is_mutual, on_another_host, tmp_path):
    make_certificates(tmp_path)
    files = [str(tmp_path / name) for name in ("server.pem", "server.key", "ca.pem")]
    call = "from discovery.remote import TLS, Client; print(Client(tls=TLS(*{!r})).proxy({!r}).copy())"
    with (
        Server("127.0.0.1", tls=TLS(*files) if is_mutual else TLS(*files[:2])) as server,
        on_another_host(call.format(files, server.serve(["a memo"]))) as client,
    ):
        assert ("['a memo']" if is_mutual else "POLITICS_SHARED_KEY") in client.result()[1]


def test_secret_alone_keeps_a_name_with_its_live_provider_on_another_host(on_another_host, store):
    secret = secrets.token_hex(16)
    with (
        on_another_host(PRINTER, store, POLITICS_SECRET=secret) as first,
        Registry("office", store=store, secret=secret) as second,
    ):
        first.line("ready")
        assert second.find("Admin", timeout=DEADLINE) == "http://127.0.0.1:1"
        with pytest.raises(ServiceTaken):
            second.register("Admin", url="http://127.0.0.1:2")
        with pytest.raises(PermissionError, match="POLITICS_SHARED_KEY"):
            second.find("Printer", timeout=DEADLINE).copy()


@pytest.mark.parametrize("variables", [{}, {"POLITICS_SHARED_KEY": "k" * 32, "POLITICS_SHARED_KEY_MODE": "optional"}])
def test_shared_object_needs_only_the_store(variables, on_another_host, store):
    serve = """
import sys, time
from politics import Shared
with Shared("words", set, store=sys.argv[1]) as words:
    words.add("apple")
    print("ready")
    time.sleep(600)
"""
    with on_another_host(serve, store, **variables) as leader:
        leader.line("ready")
        with Shared("words", store=store) as words:
            assert words.copy() == {"apple"}


@by_value
@dataclasses.dataclass
class Upload:
    log: list

    def __post_init__(self):
        BUILT.append(self)


BUILT = []


@pytest.mark.parametrize("name", ["words", 'wörter"\\'])
def test_server_without_a_key_decodes_only_calls_that_name_one_of_its_objects(name):
    upload = Upload([])
    with Server("127.0.0.1", shared_key="") as server, Client(shared_key="") as client:
        address = Address.parse(server.serve([], name))
        BUILT.clear()
        with pytest.raises(NoSuchObject):
            client.proxy(address._replace(object_id="guess")).append(upload)
        assert BUILT == []
        client.proxy(address).append(upload)
        assert [upload] == BUILT
