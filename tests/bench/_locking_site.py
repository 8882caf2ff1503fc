"""A web site with one page that takes a lock, for WSGI and ASGI. Each request makes a new `Lock` object."""

import asyncio
import json
import os

from election import Lock, NotElected

OPTIONS = json.loads(os.environ["LOCK_OPTIONS"])
TIMEOUT_SECONDS = float(os.environ["LOCK_TIMEOUT"])

Lock(**OPTIONS).locked()  # connects, as a running site would have. It begins no wait


def wsgi(environ, start_response):
    status = "200 OK"
    if environ["PATH_INFO"] == "/order":
        try:
            with Lock(timeout=TIMEOUT_SECONDS, **OPTIONS):
                pass
        except NotElected:
            status = "503 Service Unavailable"
    start_response(status, [("Content-Length", "0")])
    return []


async def asgi(scope, _receive, send):
    if scope["type"] != "http":
        return
    status = 200
    if scope["path"] == "/order":
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS), Lock(**OPTIONS):
                pass
        except TimeoutError:
            status = 503
    await send({"type": "http.response.start", "status": status})
    await send({"type": "http.response.body"})
