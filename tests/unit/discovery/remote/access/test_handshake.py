"""The shared-key handshake over a real connection. `tests/security/test_relay.py` tests it against a relay."""

import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from discovery.remote.access.handshake import authenticate_client, authenticate_server
from discovery.remote.access.shared_key import SharedKey
from discovery.remote.framing import MessageSocket
from discovery.remote.protocol import Kind, Role
from tests.support.waiting import DEADLINE

KEY = b"k" * 32
OTHER_KEY = b"o" * 32


@pytest.fixture
def ends():
    """The server's and the client's end of a connection."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as server,
    ):
        yield MessageSocket(server, Role.SERVER), MessageSocket(client, Role.CLIENT)


@pytest.fixture
def in_background(ends):
    """Runs one side of the handshake in a thread, and returns its future."""
    with ThreadPoolExecutor() as pool:
        yield pool.submit
        for end in ends:
            end.abort()  # or a failed test would leave the thread waiting


@pytest.mark.parametrize(
    ("server_key", "client_keys"),
    [
        pytest.param(SharedKey(KEY), [KEY], id="same key"),
        pytest.param(SharedKey(OTHER_KEY, fallbacks=[KEY]), [KEY], id="server's fallback"),
        pytest.param(SharedKey(KEY), [OTHER_KEY, KEY], id="client's fallback"),
    ],
)
def test_common_key_starts_a_signed_session(server_key, client_keys, ends, in_background):
    server, client = ends
    accepted = in_background(authenticate_client, server, server_key, DEADLINE)
    authenticate_server(client, client.receive(DEADLINE).body, client_keys, DEADLINE)
    assert accepted.result(DEADLINE) is None
    assert not client.forwarded
    assert client.protocol.session is not None
    client.send(Kind.CALL, b"call")
    assert server.receive(DEADLINE).body == b"call"
    server.send(Kind.RESULT, b"result")
    assert client.receive(DEADLINE).body == b"result"


def test_different_keys_are_rejected_by_both_sides(ends, in_background):
    server, client = ends
    accepted = in_background(authenticate_client, server, SharedKey(OTHER_KEY), DEADLINE)
    with pytest.raises(PermissionError):
        authenticate_server(client, client.receive(DEADLINE).body, [KEY], DEADLINE)
    assert isinstance(accepted.exception(DEADLINE), PermissionError)


def test_first_call_of_a_client_without_a_key_is_returned_to_the_server(ends, in_background):
    server, client = ends
    accepted = in_background(authenticate_client, server, SharedKey(KEY, required=False), DEADLINE)
    client.receive(DEADLINE)
    client.send(Kind.CALL, b"call")
    assert accepted.result(DEADLINE) == (Kind.CALL, b"call")
