"""Low-level connections for sending arbitrary data."""

import socket

from discovery.remote import Server
from discovery.remote.access.shared_key import DefaultKey
from discovery.remote.framing import MessageSocket
from discovery.remote.protocol import Role
from tests.support.waiting import DEADLINE

OPTIONAL_KEY = DefaultKey(required=False)
"""For a server that takes calls from an untrusted connection, and from an ordinary `Client`."""


def untrusted_connection(server: Server) -> MessageSocket:
    """Connect to `server` and read the greeting."""
    connection = MessageSocket(socket.create_connection(("127.0.0.1", server.port), DEADLINE), Role.CLIENT)
    connection.receive(DEADLINE)
    return connection
