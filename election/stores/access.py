"""How to connect to a memcached: over TCP or a Unix socket, with TLS, with a user and a password."""

import encodings.idna  # noqa: F401 - see `ServerAccess.connect`
import socket
import ssl
import time
from dataclasses import dataclass, field

from pymemcache.client.base import Client
from pymemcache.exceptions import MemcacheClientError, MemcacheError, MemcacheServerError, MemcacheUnknownCommandError

from election.runtime.forks import no_fork

LONGEST = 1 << 21
"""The most bytes of an answer. The largest item that memcached takes by default has half of that."""
LIMIT_RESPONSE = b"ERROR Too many open connections"
"""What a memcached at its connection limit sends before it disconnects: in plain text, before TLS and any login."""
AT_CONNECTION_LIMIT = "Too many open connections: raise memcached's connection limit (-c)"
TLS_ALERT = b"\x15"


class StoreRefused(ValueError):
    """A connection is refused, and will be refused again: the password is wrong, or the certificate unknown."""


def trusting(ca: str | None) -> ssl.SSLContext:
    """Return a TLS context that trusts the authorities in a file; without one, those that the system trusts.

    Python 3.13 and later also refuse authorities whose certificates leave out a field that a standard wants. Most that
    people make with openssl do.
    """
    with no_fork:
        context = ssl.create_default_context(cafile=ca or None)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


@dataclass(frozen=True)
class Files:
    """PEM files for TLS: the authorities that we trust, and our own certificate with its key.

    Each may be empty. Without `ca` we trust the authorities that the system trusts.
    """

    ca: str = ""
    cert: str = ""
    key: str = ""

    def context(self) -> ssl.SSLContext:
        """Return a TLS context with these files.

        Raises:
            StoreRefused: one of them cannot be used.
        """
        try:
            context = trusting(self.ca)
            if self.cert:
                context.load_cert_chain(self.cert, self.key or None)
        except OSError as exc:  # ssl.SSLError too
            names = ", ".join(f"{name}={file}" for name, file in vars(self).items() if file)
            raise StoreRefused(f"the files for TLS ({names}) cannot be used: {exc}") from exc
        return context


class AnswerSocket:
    """A connected socket as a `Client` uses it, on which an answer as a whole is limited in time and size.

    A socket limits each wait. So a server that sends one byte now and then could hold up a call for ever.
    """

    def __init__(self, made: socket.socket, timeout: float) -> None:
        self._made, self._timeout = made, timeout
        self._until, self._room = 0.0, 0
        self.fileno, self.close = made.fileno, made.close

    def sendall(self, command: bytes) -> None:
        """Send a command. Its answer may begin to arrive now."""
        self._made.sendall(command)
        self._until, self._room = time.monotonic() + self._timeout, LONGEST

    def recv(self, size: int) -> bytes:
        """Return the next part of the answer.

        Raises:
            OSError: it did not come in time.
            ValueError: the answer is too long.
        """
        if time.monotonic() > self._until:
            raise TimeoutError("timed out")
        if self._room < 0:
            raise ValueError("the answer is too long")
        if not (more := self._made.recv(size)):
            raise ConnectionError("it closed the connection")
        self._room -= len(more)
        return more


@dataclass(frozen=True)
class ServerAccess:
    """How to connect to a server.

    Args:
        path: the path of a Unix socket, which is used instead of host and port.
        login: the user and the password, with a space between them; empty if the server wants none.
        tls: the files for TLS; None without TLS.
    """

    path: str = ""
    login: bytes = field(default=b"", repr=False)
    tls: Files | None = None

    def connect(self, host: str, port: int, timeout: float) -> Client:
        """Return a connected client. Each step here, and each later answer, may take `timeout` seconds.

        Throw the client away after any error, and when it was closed. It would connect again by itself, and not as we
        do: it tries only the first address of a host, where memcached may not listen.

        This imports nothing. A process that is forked while a thread imports a module can never import it.

        Raises:
            OSError: the server does not answer.
            StoreRefused: the server refuses the password, or we do not trust its certificate.
        """
        client = Client(self.path or (host, port))
        made = self._open(host, port, timeout)
        try:
            if self.tls:
                made = self.tls.context().wrap_socket(made, server_hostname=host)
            client.sock = AnswerSocket(made, timeout)
            if self.login:
                self._log_in(client)
        except ssl.SSLCertVerificationError as exc:
            made.close()
            raise StoreRefused(f"its certificate is not accepted: {exc.verify_message}") from exc
        except ssl.SSLError as exc:
            made.close()
            if exc.reason != "WRONG_VERSION_NUMBER":  # what is no TLS begins with no version of it
                raise
            if not self._serves_plain_text(host, port, timeout):
                raise ConnectionError(AT_CONNECTION_LIMIT) from exc
            raise StoreRefused("it answers without TLS: write memcached:// in place of memcacheds://") from exc
        except BaseException:
            made.close()
            raise
        return client

    def _serves_plain_text(self, host: str, port: int, timeout: float) -> bool:
        """Return whether the server handles commands without TLS, as opposed to sending only `LIMIT_RESPONSE`."""
        with self._open(host, port, timeout) as probe:
            try:
                probe.sendall(b"version\r\n")
                response = probe.recv(len(LIMIT_RESPONSE))
            except OSError:  # a TLS server that has a free connection again
                return False
        return bool(response) and not response.startswith((LIMIT_RESPONSE, TLS_ALERT))

    def _open(self, host: str, port: int, timeout: float) -> socket.socket:
        if not self.path:
            # /etc/hosts may name ::1 first, where memcached does not listen.
            made = socket.create_connection(("127.0.0.1" if host == "localhost" else host, port), timeout)
            made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return made
        made = socket.socket(socket.AF_UNIX)
        try:
            made.settimeout(timeout)
            made.connect(self.path)
        except BaseException:
            made.close()
            raise
        return made

    def _log_in(self, client: Client) -> None:
        # A server that wants a password takes the first `set` for it. Another one writes an item that has expired.
        try:
            client.set("politics", self.login, expire=-1, noreply=False)
        except MemcacheUnknownCommandError:  # pymemcache's name for any `ERROR`, and every memcached knows `set`
            raise ConnectionError(AT_CONNECTION_LIMIT) from None
        except MemcacheServerError:
            raise ConnectionError("it responded to the login with SERVER_ERROR") from None
        except MemcacheClientError:
            raise StoreRefused("it does not accept this user with this password") from None
        except MemcacheError:
            # What it says is not shown: it may contain the password.
            raise StoreRefused("it does not answer a password as memcached does") from None
