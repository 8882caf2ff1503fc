"""Runs a beacon's event loop on a dedicated thread.

It does not use `asyncio.new_event_loop`, because the application may have installed another loop, such as uvloop.
"""

import asyncio
import contextlib
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextvars import ContextVar
from typing import Any

THREAD_NAME = "beacon"
_JOIN_TIMEOUT_SECONDS = 10.0

transport_factory = ContextVar[Callable[[socket.socket, Any], asyncio.DatagramTransport]]("transport_factory")
"""Makes the transports for the sockets that the current task, or a task it creates, opens."""


class BeaconLoop(asyncio.SelectorEventLoop):
    """An event loop that wraps zeroconf's sockets in transports from `transport_factory`."""

    async def create_datagram_endpoint(self, protocol_factory: Any, *_: Any, **options: Any) -> Any:
        """Connect a new protocol to the socket in `sock=`."""
        protocol = protocol_factory()
        transport = transport_factory.get()(options["sock"], protocol)
        protocol.connection_made(transport)
        return transport, protocol


def available_loop() -> contextlib.AbstractContextManager[BeaconLoop]:
    """Like `running_loop`, but reuse a beacon's loop under gevent or eventlet, where only one loop can run."""
    with contextlib.suppress(RuntimeError):  # no loop is running
        loop = asyncio.get_running_loop()
        # Only green threads can see a beacon's running loop from outside the beacon's own thread.
        if isinstance(loop, BeaconLoop) and threading.current_thread().name != THREAD_NAME:
            return contextlib.nullcontext(loop)
    return running_loop()


@contextlib.contextmanager
def running_loop() -> Iterator[BeaconLoop]:
    """Run a loop inside the block.

    Raises:
        OSError, RuntimeError: no file descriptor or no thread is left for the loop.
    """
    # Open and close the three descriptors that a loop needs. If there are none, we thus fail before creating the loop:
    # a half-built one would print an error when it is garbage-collected.
    with contextlib.ExitStack() as spares:
        for _ in range(3):
            spares.enter_context(socket.socket())
    loop = BeaconLoop()
    started = Future[None]()

    def run() -> None:
        with contextlib.closing(loop):
            loop.call_soon(started.set_result, None)
            try:
                loop.run_forever()
            except RuntimeError as exc:  # under gevent all threads are one thread, which can run only one loop
                started.set_exception(exc)
            else:
                leftover = asyncio.all_tasks(loop)
                if leftover:  # Ctrl-C interrupted start-up
                    for task in leftover:
                        task.cancel()
                    loop.run_until_complete(asyncio.wait(leftover))

    thread = threading.Thread(target=run, name=THREAD_NAME, daemon=True)
    try:
        try:
            thread.start()
        except RuntimeError:  # no thread was started that would close the loop
            loop.close()
            raise
        started.result()
        yield loop
    finally:
        with contextlib.suppress(RuntimeError):  # the loop is closed, or Ctrl-C interrupted the thread's start
            loop.call_soon_threadsafe(loop.stop)
            thread.join(_JOIN_TIMEOUT_SECONDS)
