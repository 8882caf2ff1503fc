"""The calling side: `Client` with its settings, `Call`, and `RemoteStream` for answers that come in batches.

A call runs through few functions. Two processes that take turns on a core empty each other's caches, so each function
costs twice as much in a call as in a loop. So a call avoids properties and generators, and encoders are prepared once.
"""

import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NoReturn, Protocol

from discovery.errors import BadMessage, CallTimeout, CannotTravel, ConnectionLost, RequestCanceled
from discovery.remote import objects
from discovery.remote.address import Address
from discovery.remote.encoding import Codec
from discovery.remote.framing import MessageSocket
from discovery.remote.listener import own_side
from discovery.remote.pool import ConnectionPool
from discovery.remote.protocol import MAX_MESSAGE, Kind
from discovery.remote.proxy import Proxy, address_of
from discovery.remote.security import TLS
from election.durations import Duration, total_seconds

__all__ = ["PATIENCE", "Call", "Client", "Lender", "RemoteStream"]

PATIENCE = 15.0
"""Seconds that a client waits for the server's answer after the timeout that it has given to the server."""


class Lender(Protocol):
    """The part of a server that a client needs, to send objects by reference."""

    def lend(self, target: Any, keep: float = 0.0) -> Address:
        """Serve an object as `Server.lend` does."""
        ...


class Client:
    """Calls objects in other processes. You can use it from any thread.

    The first call to a server opens a connection, which is kept for others. A proxy that arrives through a client calls
    through the same client.

    Args:
        tls: the certificates of this side, and whom to trust. Without it nothing is encrypted.
        timeout: seconds that a call may take; None: for ever, since a `take` may wait that long.
        connect_timeout: seconds in which a server must be reached.
        max_message: the most bytes in one message.
        server: returns the server that serves arguments which travel by reference.
        lost: called with the address when a server cannot be reached or goes away, on the thread of the call.
    """

    def __init__(
        self,
        *,
        tls: TLS | None = None,
        timeout: Duration | None = None,
        connect_timeout: Duration = 5.0,
        max_message: int = MAX_MESSAGE,
        server: Callable[[], Lender] | None = None,
        lost: Callable[[Address], object] = lambda address: None,
    ) -> None:
        context = tls.for_client() if tls else None
        self.timeout, self._server, self._lost = total_seconds(timeout), server, lost
        self._pool = ConnectionPool(
            context=context, connect_timeout=total_seconds(connect_timeout), max_message=max_message, lost=lost
        )
        self._codec = Codec(self.refer, self.resolve)
        self._calling = threading.local()  # its `connection` is that for which this thread writes arguments

    def proxy(self, address: Address | str) -> Proxy:
        """Return a proxy for the object at that address. Nothing is sent yet.

        Raises:
            BadAddress: the text is not an address.
        """
        return Proxy(self, address if isinstance(address, Address) else Address.parse(address))

    def call(
        self,
        address: Address,
        method: str,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        within: Duration | None = None,
    ) -> Any:
        """Call a method, and return or raise what it does.

        Args:
            address: where the object is.
            method: the name of a public method.
            args: its positional arguments.
            kwargs: its keyword arguments.
            within: seconds for this call, in place of the client's `timeout`.

        Raises:
            CannotTravel: an argument cannot be sent. Nothing was sent.
            ConnectionLost: there is no answer. The error says whether the call may have been executed.
        """
        call = Call(self, address, method, args, kwargs, within=within)
        answer = call.result()
        if call.held:
            call.confirm()
        return answer

    def stream(
        self, address: Address, method: str, args: Sequence[Any] = (), within: Duration | None = None
    ) -> "RemoteStream":
        """Call a method that answers with a stream, and return the stream."""
        call = Call(self, address, method, args, within=within)
        answer = call.result()
        if not isinstance(answer, RemoteStream):
            call.cancel()  # the server may hold an answer for us, which must go back
            raise BadMessage(f"{method} of {address} answers with no stream")
        return answer

    def forget(self, address: Address) -> None:
        """Close the idle connections to a server. The next call opens a new one, and fails at once if it cannot."""
        self._pool.forget(address)

    def follow(self, server: tuple[str, int], places: Sequence[tuple[str, int]]) -> None:
        """Take note that a server, by host and port, has said at which places it can be called now.

        Proxies that you have go on at the first one that answers. If the old place is not among them, they try it
        before, since anybody may have said this.
        """
        self._pool.follow(server, places)

    def close(self) -> None:
        """Close the connections that are not in use. You can go on using the client: it opens new ones."""
        self._pool.close()

    def tidy(self) -> None:
        """Close the connections that have been idle for long. This also happens with each new connection."""
        self._pool.tidy()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __reduce__(self) -> str:
        raise TypeError(
            "neither a Client nor its proxies can be pickled: give the other process str(address_of(proxy)), and make "
            "a proxy with a Client there"
        )

    def refer(self, value: Any) -> str | None:
        """Return the address that is sent in place of a value; None if the value itself is sent."""
        if isinstance(value, Proxy):
            return str(address_of(value))
        if not objects.goes_by_reference(value):
            return None
        connection = getattr(self._calling, "connection", None)
        near = own_side(connection.sock) if connection else ""  # the server reaches us there, too
        address = objects.address_of(value, near)
        if address is None:
            lent = self.lend(value)
            address = objects.address_of(value, near) or lent
        return str(address)

    def lend(self, target: Any, keep: Duration = 0.0) -> Address:
        """Serve an object for as long as it is used, see `Server.lend`.

        Raises:
            CannotTravel: this client has no server.
        """
        if self._server is None:
            raise CannotTravel(f"{target!r} goes by reference, but this client has no server to lend it from")
        return self._server().lend(target, total_seconds(keep))

    def resolve(self, text: str) -> Any:
        """Return the object with an address that arrived: the object itself if this process serves it, or a proxy."""
        address = Address.parse(text)
        here = objects.found_at(address)
        return Proxy(self, address) if here is None else here


class Call:
    """One call, which is sent when this is made. For one thread; only `cancel` may be called from others.

    After `result`, `held` says whether the server holds the answer for us. Then `confirm` accepts it, and `cancel`
    gives it back.
    """

    def __init__(
        self,
        client: Client,
        address: Address,
        method: str,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        *,
        within: Duration | None = None,
    ) -> None:
        self._client, self._address = client, address
        self._within = total_seconds(within) if within else client.timeout
        self.held = self._cancelled = self._sent = self._done = False
        self._value: Any = None
        self._lock = threading.Lock()  # so that `cancel` never aborts a connection that is in use for another call
        self._connection = client._calling.connection = client._pool.acquire(address, self._within)
        try:
            request = client._codec.dumps([address.object_id, method, list(args), dict(kwargs or {})])
        except BaseException:
            client._pool.release(address, self._connection)
            raise
        try:
            self._connection.send(Kind.CALL, request, self._within)
            self._sent = True
        except BaseException as exc:  # noqa: BLE001 - it is raised again
            self._fail(exc)

    def result(self) -> Any:
        """Wait for the answer, and return or raise it."""
        try:
            kind, body = self._connection.receive(self._within)
            if kind is Kind.STREAM:
                return RemoteStream(self._client, self._address, self._connection)
            answer = self._client._codec.loads(body)
        except BaseException as exc:  # noqa: BLE001 - it is raised again
            self._fail(exc)
        if kind is Kind.HOLD:
            self.held, self._value = True, answer
            return answer
        return self._end(kind, answer)

    def confirm(self) -> None:
        """Tell the server that we have its answer, and wait until it knows.

        With one round trip instead of two, a broken connection could give the same tuple to two consumers. However many
        messages there are, the last one can be lost.

        Raises:
            ConnectionLost: the connection was lost before the server replied. The error has the answer as its `value`.
        """
        self._sent = False
        try:
            self._connection.send(Kind.CONFIRM, timeout=self._within)
            self._sent = True
            kind, body = self._connection.receive(self._within)
            answer = self._client._codec.loads(body)
        except BaseException as exc:  # noqa: BLE001 - it is raised again
            self._fail(exc)
        self._end(kind, answer)

    def cancel(self) -> None:
        """End the call: a waiting `result` raises `RequestCanceled`, and the server takes back what it holds for us.

        If the call is over, this does nothing.
        """
        with self._lock:
            if self._done:
                return
            self._cancelled = True
            self._connection.abort()
        if self.held:  # no thread is waiting that would close it
            self._connection.close()

    def _end(self, kind: Kind, answer: Any) -> Any:
        with self._lock:
            self._done, self.held = True, False
        self._client._pool.release(self._address, self._connection)
        if kind is Kind.ERROR:
            answer = _error(answer)
            if isinstance(answer, ConnectionLost):
                answer.maybe_executed = True  # the method itself raised this: it had lost a connection of its own
            raise answer
        return answer

    def _fail(self, exc: BaseException) -> NoReturn:
        """Close the connection, and raise the error. An error of the network becomes one of ours."""
        self._connection.close()
        if not isinstance(exc, OSError):
            raise exc
        if self._cancelled:
            raise RequestCanceled(f"the call to {self._address.place} was canceled") from None
        late = isinstance(exc, TimeoutError)
        if not late:  # a server that takes long may be well
            self._client._lost(self._address)
        text = f"no answer in {self._within} s from" if late else f"{exc}: lost"
        kind = CallTimeout if late else ConnectionLost
        raise kind(f"{text} {self._address.place}", maybe_executed=self._sent, value=self._value) from exc


class RemoteStream:
    """The values that a server sends in batches, such as those of a generator: `for value in proxy.values()`.

    For one thread; only `close` may be called from others.
    """

    def __init__(self, client: Client, address: Address, connection: MessageSocket) -> None:
        self._client, self._address, self._connection = client, address, connection
        self._asked = self._closed = False
        self._arrived = list[Any]()  # the rest of the last batch of which `next` has returned a value, in reverse order

    def next_batch(self, timeout: Duration | None = None) -> Any:
        """Return the next batch, or None at the end.

        Raises:
            TimeoutError: no batch came within `timeout` seconds. Call this again to go on waiting.
            ConnectionLost: the server is gone.
            BadMessage: the server sent something that is not part of the protocol.
        """
        if self._closed:
            return None
        try:
            if not self._asked:
                self._connection.send(Kind.NEXT)
                self._asked = True
            kind, body = self._connection.receive(total_seconds(timeout))
            batch = self._client._codec.loads(body)
            if kind is Kind.BATCH and type(batch) is not list:
                raise BadMessage("a batch that is no list")
        except TimeoutError:
            raise
        except BadMessage:
            self.drop()
            raise
        except OSError as exc:
            self._connection.close()
            if self._closed:
                return None
            raise ConnectionLost(f"lost {self._address.place}: {exc}") from exc
        self._asked = False
        if kind is not Kind.BATCH:
            self._closed = True
            self._connection.close()
        if kind is Kind.ERROR:
            raise _error(batch)
        return batch

    def close(self) -> None:
        """End the stream on both sides. A waiting `next_batch` returns None."""
        self._closed = True
        self._connection.abort()

    def drop(self) -> None:
        """End the stream and free its connection. Only for the thread that reads."""
        self.close()
        self._connection.close()

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        while not self._arrived:
            batch = self.next_batch()
            if batch is None:
                raise StopIteration
            self._arrived = batch[::-1]
        return self._arrived.pop()

    def __del__(self) -> None:
        self._connection.close()  # so that the server ends the stream, too


def _error(answer: Any) -> Exception:
    """Return the error that arrived, or a `BadMessage` if it is not an error."""
    return answer if isinstance(answer, Exception) else BadMessage("an error that is none")
