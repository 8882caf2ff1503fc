"""Proxies whose calls are awaited."""

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any

from discovery.remote.cancellation import on_cancel
from discovery.remote.client import RemoteStream
from discovery.remote.proxy import Proxy, RemoteMethod, within
from discovery.remote.threads import BlockingOperation


class AsyncProxy(Proxy):
    """Wraps a proxy so that its calls do not block the event loop: `await AsyncProxy(proxy).count("apples")`.

    A call that returns a remote object returns an `AsyncProxy`, and one that returns a generator returns an async
    iterator. Cancellation closes the call's connection. If the call was already sent, the method may still run.
    """

    __slots__ = ("_proxy",)

    def __init__(self, proxy: Proxy) -> None:
        super().__init__(proxy._client, proxy._address)
        self._proxy: Proxy = proxy._proxy if isinstance(proxy, AsyncProxy) else proxy
        self._within = proxy._within

    def __getattr__(self, name: str) -> RemoteMethod:
        method = super().__getattr__(name)  # rejects a private name
        return _AsyncMethod(self, method.__name__)

    async def _call(self, method: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        # `within(async_proxy, ...)` sets the timeout only on the wrapper, but the wrapped proxy makes the call.
        if self._within is not None and self._within != self._proxy._within:
            self._proxy = within(self._proxy, self._within)
        result = await BlockingOperation(lambda: self._proxy._call(method, args, kwargs)).result()
        self._address = self._proxy._address  # it changes after a failover
        return for_asyncio(result)

    def __repr__(self) -> str:
        return f"<AsyncProxy {self._address}>"


class _AsyncMethod(RemoteMethod):
    __slots__ = ()

    def __bool__(self) -> bool:
        raise TypeError(f"Cannot test remote attribute {self._name} without blocking. Write await {self._name}()")


def for_asyncio(value: Any) -> Any:
    """Return the non-blocking counterpart of a proxy or a stream, and any other value unchanged."""
    if isinstance(value, Proxy):
        return AsyncProxy(value)
    return _iterate(value) if isinstance(value, RemoteStream) else value


async def _iterate(stream: RemoteStream) -> AsyncIterator[Any]:
    def fetch() -> Any:
        on_cancel(stream.close)
        return stream.next_batch()

    try:
        while True:
            batch = await BlockingOperation(fetch).result()
            if batch is None:
                return
            for value in batch:
                yield for_asyncio(value)
    finally:
        stream.close()
