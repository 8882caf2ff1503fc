"""What a process subscribes to on Redis, as the server sees it."""

import contextlib
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from redis import Redis
from redis.exceptions import RedisError

from election.runtime.forks import ProcessLocal
from election.stores.connections import notifications
from election.stores.redis import permissions, subscription
from tests.released import PREVIOUS, packages_of
from tests.support.certificates import make_certificates
from tests.support.commands import politics
from tests.support.processes import free_port, running
from tests.support.registers import HintCounter, client, with_timeout
from tests.support.servers.redis import PERMISSIONS, RedisServer
from tests.support.waiting import DEADLINE, SOON, until

pytestmark = pytest.mark.xdist_group("redis")


@pytest.fixture(autouse=True)
def _forget_permissions(monkeypatch):
    """An earlier test's server may have had the same port."""
    monkeypatch.setattr(permissions, "_permissions", ProcessLocal(dict))


@pytest.fixture
def server():
    with RedisServer() as server:
        yield server


@pytest.fixture
def tls(tmp_path):
    """Yield a server, and the URL of its TLS port."""
    make_certificates(tmp_path)
    port = free_port()
    files = {"cert": "server.pem", "key": "server.key", "ca-cert": "ca.pem"}
    options = [part for name, file in files.items() for part in (f"--tls-{name}-file", str(tmp_path / file))]
    with RedisServer("--tls-port", str(port), *options, "--tls-auth-clients", "no") as server:
        yield server, f"rediss://127.0.0.1:{port}/0?ssl_ca_certs={tmp_path}/ca.pem"


@pytest.fixture
def no_pings(monkeypatch):
    """Keep the listener thread from waking by itself, so that a change which waits for it is never made."""
    monkeypatch.setattr(subscription, "PING_SECONDS", 3 * DEADLINE)


@pytest.fixture
def like_redis_6(monkeypatch):
    """Make the script call a function that the server lacks."""
    monkeypatch.setattr(permissions, "CHECK_SCRIPT", permissions.CHECK_SCRIPT.replace(b"acl_check_cmd", b"missing"))


def add_user(server, *changes, name="app"):
    """Create a user with the documented ACL and `changes`, and return its URL."""
    server.client.execute_command("ACL", "SETUSER", name, "on", ">word", *PERMISSIONS.split(), *changes)
    return f"redis://{name}:word@127.0.0.1:{server.port}"


def channels(server):
    return {channel.decode().removeprefix("politics:") for channel in server.client.pubsub_channels()}


def denials(server):
    """Count the denied commands, except redis-py's own `CLIENT SETINFO`."""
    return sum(entry["count"] for entry in server.client.acl_log() if "client" not in str(entry["object"]))


def subscribed(register, name):
    """Watch a cell, and wait for the notification that says that the subscription has taken effect."""
    counter = HintCounter(register, name)
    until(lambda: counter.count)
    return counter


def stream_of(register):
    return register._listener._state.get().listener._stream


def hears(server, counter, name):
    counter.expect_hint(lambda: server.client.publish(f"politics:{name}", ""))


@pytest.mark.usefixtures("no_pings")
def test_only_watched_cells_are_sent(server):
    with client(server.url) as register:
        subscribed(register, "a")
        second = subscribed(register, "b*")
        assert channels(server) == {"a", "b*"}
        assert server.client.publish("politics:bc", "") == 0
        hears(server, second, "b*")
        second.hints.close()
        until(lambda: server.client.publish("politics:b*", "") == 0)
        assert channels(server) == {"a"}


@pytest.mark.usefixtures("no_pings")
@pytest.mark.parametrize("kind", ["channel", "pattern", "tls"])
def test_closing_the_last_watch_ends_the_subscription(tls, kind, monkeypatch):
    monkeypatch.setattr(notifications, "LINGER_SECONDS", 0.0)
    server, tls_url = tls
    url = {"channel": server.url, "pattern": add_user(server, "-subscribe"), "tls": tls_url}[kind]
    with client(url) as register:
        for _ in range(20):
            subscribed(register, "a").hints.close()
            until(lambda: not server.client.client_list(_type="pubsub"))


CLOSE_WATCHES = """
import signal, sys, threading
from election import open_register
from election.stores.redis import subscription
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
subscription.PING_SECONDS = 600
register = open_register(sys.argv[1])
for _ in range(5):
    news = threading.Event()
    hints = register.watch("a", news.set)
    news.wait()
    register.read("a")  # lets the listener begin to wait
    hints.close()
sys.stdout.write("closed\\n")
sys.stdout.flush()
threading.Event().wait(600)
"""


@pytest.mark.parametrize("scheme", ["redis", "rediss"])
@pytest.mark.parametrize(
    "patch",
    ["", "from gevent import monkey; monkey.patch_all()", "import eventlet; eventlet.monkey_patch()"],
    ids=["threads", "gevent", "eventlet"],
)
def test_closing_works_with_green_sockets_and_raises_no_sigpipe(tls, patch, scheme):
    server, url = tls
    if scheme == "redis":
        url = server.url
    with running("env", sys.executable, "-c", f"{patch}\n{CLOSE_WATCHES}", with_timeout(SOON, url)) as process:
        process.line("closed")
        until(lambda: not server.client.client_list(_type="pubsub"))
        process.stop()
        status, output = process.result()
    assert status == -signal.SIGTERM
    assert "Traceback" not in output


def test_quiet_channel_is_left_too(server):
    with client(server.url) as register:
        subscribed(register, "a")
        subscribed(register, "b").hints.close()
        until(lambda: channels(server) == {"a"})


def test_each_watch_is_told_to_read_again_after_a_reconnection(server):
    with client(server.url) as register:
        subscribed(register, "a")
        subscribed(register, "b")
        heard_while_subscribed = threading.Event()

        def check():
            with contextlib.suppress(RedisError):  # the last notification may come after the server has stopped
                if "c" in channels(server):
                    heard_while_subscribed.set()

        register.watch("c", check)
        until(heard_while_subscribed.is_set)
        heard_while_subscribed.clear()
        server.client.client_kill_filter(_type="pubsub")
        until(heard_while_subscribed.is_set)
        until(lambda: channels(server) == {"a", "b", "c"})


@pytest.mark.usefixtures("no_pings")
@pytest.mark.parametrize("scheme", ["redis", "rediss"])
def test_threads_change_their_watches_while_messages_arrive(tls, scheme):
    server, url = tls
    if scheme == "redis":
        url = server.url

    def watch_briefly(number):
        counter = subscribed(register, f"cell {number}")
        server.client.publish("politics:kept", "")
        counter.hints.close()

    with client(url) as register, ThreadPoolExecutor(8) as pool:
        kept = subscribed(register, "kept")
        (connection,) = server.client.client_list(_type="pubsub")
        list(pool.map(watch_briefly, range(400)))
        until(lambda: kept.count == 401)
        until(lambda: server.client.publish("politics:kept", "") and channels(server) == {"kept"})
        assert [each["id"] for each in server.client.client_list(_type="pubsub")] == [connection["id"]]


@pytest.mark.usefixtures("no_pings")
def test_watching_never_waits_for_a_frozen_server(server):
    """The commands exceed the socket's buffers, so only the first may be sent until the server responds."""
    with client(server.url) as register:
        subscribed(register, "a")
        (connection,) = server.client.client_list(_type="pubsub")
        server.freeze()
        until(lambda: stream_of(register)._send_while_waiting)
        for _ in range(100):
            register.watch("x" * 100_000, lambda: None).close()
        assert stream_of(register)._unconfirmed == 1
        last = HintCounter(register, "b")
        server.thaw()
        until(lambda: last.count)
        assert channels(server) == {"a", "b"}
        assert [each["id"] for each in server.client.client_list(_type="pubsub")] == [connection["id"]]


def test_subscription_needs_one_descriptor(server):
    def descriptors():
        return len(os.listdir("/dev/fd"))

    with contextlib.ExitStack() as stack:
        registers = [stack.enter_context(client(server.url)) for _ in range(20)]
        before = descriptors()
        for register in registers:
            subscribed(register, "a")
        until(lambda: descriptors() <= before + len(registers))


@pytest.mark.parametrize("denied", ["-subscribe", "-unsubscribe"])
def test_user_without_the_commands_gets_the_pattern_and_is_never_denied(server, denied):
    with client(add_user(server, denied)) as register:
        first, second = subscribed(register, "a"), HintCounter(register, "b")
        hears(server, second, "b")
        second.hints.close()
        hears(server, first, "a")
        assert (server.client.pubsub_numpat(), channels(server), denials(server)) == (1, set(), 0)


def test_one_users_acl_does_not_decide_for_another(server):
    with client(add_user(server, "-subscribe", name="old")) as old, client(add_user(server, name="new")) as new:
        subscribed(old, "a")
        subscribed(new, "b")
        assert (server.client.pubsub_numpat(), channels(server)) == (1, {"b"})


@pytest.mark.usefixtures("like_redis_6")
def test_server_that_cannot_be_asked_denies_a_process_once(server):
    url = add_user(server, "-subscribe", "-unsubscribe")
    with contextlib.ExitStack() as stack:
        counters = [HintCounter(stack.enter_context(client(url)), "a") for _ in range(10)]
        for counter in counters:
            hears(server, counter, "a")
    assert denials(server) == 1


@pytest.mark.usefixtures("like_redis_6")
def test_server_that_cannot_be_asked_is_subscribed_to_by_channel(server):
    with client(add_user(server)) as register:
        hears(server, subscribed(register, "a"), "a")
        assert (server.client.pubsub_numpat(), channels(server)) == (0, {"a"})


def test_disabled_command_selects_the_pattern():
    with RedisServer("--rename-command", "SUBSCRIBE", "") as server, client(server.url) as register:
        hears(server, subscribed(register, "a"), "a")
        assert server.client.pubsub_numpat() == 1


def test_revoked_permission_selects_the_pattern(server):
    with client(add_user(server)) as register:
        first = subscribed(register, "a")
        server.client.execute_command("ACL", "SETUSER", "app", "-subscribe")
        second = HintCounter(register, "b")
        until(server.client.pubsub_numpat)
        hears(server, first, "a")
        hears(server, second, "b")
        assert denials(server) == 1


def test_busy_server_does_not_select_the_pattern(monkeypatch):
    errors = []
    ask = permissions._ask

    def ask_and_record(*args):
        try:
            return ask(*args)
        except RedisError as exc:
            errors.append(str(exc))
            raise

    def run_forever():
        with Redis(port=server.port, socket_timeout=None, retry=None) as other, contextlib.suppress(RedisError):
            other.eval("while true do end", 0)

    monkeypatch.setattr(permissions, "_ask", ask_and_record)
    with RedisServer("--lua-time-limit", "10") as server, client(server.url) as register:
        threading.Thread(target=run_forever, daemon=True).start()
        until(lambda: not server.answers())
        counter = HintCounter(register, "a")
        until(lambda: any("BUSY" in error for error in errors))
        server.client.script_kill()
        until(lambda: counter.count)
        assert (server.client.pubsub_numpat(), channels(server)) == (0, {"a"})


def test_doctor_suggests_the_missing_permissions(server, monkeypatch):
    monkeypatch.setattr("politics.ops.doctor.probe.WATCH_TIMEOUT_SECONDS", DEADLINE)
    urls = add_user(server, name="new"), add_user(server, "-subscribe", "-unsubscribe", name="old")
    new, old = (politics("doctor", "--store", f"{url}?timeout={SOON:g}") for url in urls)
    assert "+subscribe" in old.out
    assert "+subscribe" not in new.out
    assert old.status == new.status


def test_doctor_suggests_the_missing_channels(server, monkeypatch):
    monkeypatch.setattr("politics.ops.doctor.probe.WATCH_TIMEOUT_SECONDS", 0.1)
    url = add_user(server, "resetchannels")
    assert "&politics:*" in politics("doctor", "--store", f"{url}?timeout={SOON:g}").out


EXCHANGE = """
import sys, threading
from election import open_register
register, news = open_register(sys.argv[1]), threading.Event()
register.watch("answer", news.set)
news.wait()
news.clear()
register.swap("question", b"?", None)
while not (news.wait() and register.read("answer")):
    news.clear()
"""
"""Writes one cell, and waits for the notification of another."""


def test_previous_release_and_this_one_hear_each_other(server):
    url = f"{server.url}?timeout={SOON:g}"
    with client(url) as register:
        question = subscribed(register, "question")
        released = ("env", f"--chdir={packages_of(PREVIOUS)}", sys.executable)
        with running(*released, "-c", EXCHANGE, url) as process:
            until(lambda: question.count > 1 and register.read("question"))
            register.swap("answer", b"!", None)
            assert process.result()[0] == 0


GREEN = """
import sys, threading
from election import open_register
register, other = open_register(sys.argv[1]), open_register(sys.argv[1])
other.watch("a", lambda: None)  # so that two listeners start together
for name in ("a", "b", "c"):
    news = threading.Event()
    register.watch(name, news.set)
    news.wait()
    news.clear()
    register.swap(name, b"1", None)
    news.wait()
sys.stdout.write("heard\\n")
sys.stdout.flush()
threading.Event().wait(600)
"""
SLOW_SERVER = """
import time
from election.stores.redis import permissions, subscription
subscription.PING_SECONDS = 600
call = permissions._call
permissions._call = lambda *args: time.sleep(0.05) or call(*args)
"""
"""Makes a listener wait for a long time, and lets another greenlet run while one asks for its permissions."""


@pytest.mark.parametrize(
    "patch",
    [
        "from gevent import monkey; monkey.patch_all()",
        "from gevent import monkey; monkey.patch_all(select=False)",
        "import election.stores.redis; from gevent import monkey; monkey.patch_all(ssl=False)",
        "import eventlet; eventlet.monkey_patch()",
        "import eventlet; eventlet.monkey_patch(select=False)",
    ],
)
def test_green_threads_run_and_subscribe_while_the_listener_waits(tls, patch):
    server, url = tls
    if "ssl=False" in patch:  # redis-py has imported ssl before the patch
        url = server.url
    # `env` keeps the fork server out, which would have imported our packages before the patch.
    command = ("env", sys.executable, "-c", f"{patch}\n{SLOW_SERVER}\n{GREEN}", with_timeout(SOON, url))
    with running(*command) as process:
        process.line("heard")
        assert channels(server) == {"a", "b", "c"}
