"""The web application: the files of the page, a stream of its changes, and the actions.

The page needs no framework and no build step: it is a few small modules of JavaScript, as browsers run them. It sets
names that come from the network as text, never as markup. The policy that `server` sends with it forbids everything but
its own files.
"""

import asyncio
import base64
import contextlib
import hmac
import ipaddress
import logging
import mimetypes
import socket
import time
from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from urllib.parse import urlsplit

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.datastructures import Headers
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, StreamingResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp, Receive, Scope, Send

from election import ElectionError
from election.clock import SystemClock
from election.retries import LogThrottle
from politics.ops.dashboard.actions import Actions
from politics.ops.dashboard.parts import PageParts

log = logging.getLogger("politics")

TICK = 0.1
"""Seconds between two looks whether there are changes for a browser."""
ALIVE = 1.0
"""Seconds after which we send a browser the time if nothing has changed. A browser that gets nothing for five seconds
says that what it shows is old, and connects again."""
RETRY = 500
"""Milliseconds after which a browser connects again if its connection has ended."""


class Dashboard:
    """The page. Give its `app` to an ASGI server.

    Args:
        parts: what the page shows.
        actions: what it can do; None: nothing.
        token: the secret that an action needs; empty: there are no actions.
        names: names of this machine under which browsers may ask for the page, beside its addresses and `localhost`.
    """

    def __init__(
        self, parts: PageParts, actions: Actions | None = None, token: str = "", names: Iterable[str] = ()
    ) -> None:
        self.closing = False
        """Set this to end the streams."""
        self._parts, self._actions, self._token = parts, actions, token
        self._wrong = LogThrottle(log, SystemClock())
        parts.publish("page", {"acts": bool(actions and token), "since": time.time()}, time.time())
        routes = [
            Route("/events", self._events),
            Route("/act", self._act, methods=["POST"]),
            Mount("/", StaticFiles(directory=Path(__file__).with_name("page"), html=True)),
        ]
        # On Windows, other programs may have changed these types, and browsers refuse a script that is plain text.
        mimetypes.add_type("text/javascript", ".js")
        mimetypes.add_type("text/css", ".css")
        known = frozenset(name.lower() for name in ("localhost", socket.gethostname(), *names))
        self.app = Starlette(routes=routes, middleware=[Middleware(Guard, names=known)])

    async def _events(self, _request: Request) -> StreamingResponse:
        return StreamingResponse(self._tell(), media_type="text/event-stream", headers={"X-Accel-Buffering": "no"})

    async def _tell(self) -> AsyncIterator[str]:
        """Yield all parts of the page, and then those that have changed."""
        yield f"retry: {RETRY}\n\n"
        number, told = 0, 0.0
        clock = asyncio.get_running_loop().time
        while not self.closing:
            if self._parts.number != number or clock() - told >= ALIVE:
                number, text = self._parts.since(number)
                told = clock()
                yield f"data: {text}\n\n"
            await asyncio.sleep(TICK)

    async def _act(self, request: Request) -> JSONResponse:
        """Do what the body says, such as `{"what": "pause", "name": "billing"}`, if the request has the token."""
        # The page uses a header of its own, since a proxy that asks for a password wants that in `Authorization`.
        headers = request.headers
        given = headers.get("politics-token") or headers.get("authorization", "").removeprefix("Bearer ")
        if not self._actions or not self._token or not hmac.compare_digest(given.encode(), self._token.encode()):
            if self._wrong.due("token"):
                log.warning("dashboard: an action without the right token was refused")
            return JSONResponse({"said": "That is not the token with which this page was started."}, 403)
        try:
            order = await request.json()
            what, name = str(order["what"]), str(order["name"])
        except (ValueError, KeyError, TypeError, RecursionError):
            return JSONResponse({"said": 'An action is {"what": …, "name": …}.'}, 400)
        client = who_asks(request)
        try:
            said = await run_in_threadpool(self._actions.do, what, name)
        except ElectionError as exc:
            log.warning("dashboard: %r of %r, by %s: %s", what, name, client, exc)
            return JSONResponse({"said": str(exc)}, 409)
        log.info("dashboard: %r of %r, by %s: %s", what, name, client, said)
        return JSONResponse({"said": said})


def who_asks(request: Request) -> str:
    """Return who asks, for the log. Behind a proxy that wants a password, this is the user and not just the proxy."""
    client = request.client.host if request.client else "somebody"
    scheme, _, given = request.headers.get("authorization", "").partition(" ")
    user = ""
    if scheme.lower() == "basic":
        with contextlib.suppress(ValueError):
            user = base64.b64decode(given).decode().partition(":")[0]
    return f"{user!r} at {client}" if user else client


class Guard:
    """Refuses requests that a page of another site lets a browser make.

    Another site can let its own name lead to this machine (DNS rebinding). Then a browser takes our answers for those
    of that site. So we also refuse requests for a name that is none of ours.
    """

    def __init__(self, app: ASGIApp, names: frozenset[str]) -> None:
        self._app, self._names = app, names

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Refuse the request, or let the application answer it."""
        headers = Headers(scope=scope)
        name = host_name(headers.get("host", ""))
        answer: ASGIApp = self._app
        front = scope["path"] == "/"
        if front and scope["method"] == "OPTIONS":  # HAProxy asks so whether we are there
            answer = PlainTextResponse("", headers={"Allow": "GET, HEAD, OPTIONS"})
        elif front and "host" not in headers:
            pass  # a load balancer, since every browser names a host; and this path has no data
        elif name not in self._names and not is_address(name):
            answer = PlainTextResponse(f"This page is not known as {name!r}. If it is to be, use: --name {name}", 403)
        elif not front and headers.get("sec-fetch-site", "none") not in ("same-origin", "none"):
            answer = PlainTextResponse("This is for the page of this very server.", 403)
        await answer(scope, receive, send)


def host_name(host: str) -> str:
    """Return the name in a `Host` header, without the port and in lower case; empty if the header is malformed."""
    try:
        return urlsplit(f"//{host}").hostname or ""
    except ValueError:
        return ""


def is_address(name: str) -> bool:
    """Return whether a name is an IP address. Unlike a name, nobody can let that lead to another machine."""
    try:
        return bool(ipaddress.ip_address(name))
    except ValueError:
        return False
