"""Two FastAPI servers behind one `distributed://` URL, and a client that keeps working when one is killed.

python http_api.py server        in one or more terminals
python http_api.py client        in another terminal; without an argument it runs everything
"""

import asyncio
import contextlib
import os
import socket
import subprocess
import sys
import time
from collections.abc import AsyncGenerator

import httpx
import uvicorn
from fastapi import FastAPI

from discovery import Registry
from discovery.http import Transport

HOST = "127.0.0.1"  # on a network, use this host's address and drop `interfaces`
API = "distributed://shop/Api"


def create_app(url: str) -> FastAPI:
    @contextlib.asynccontextmanager
    async def lifespan(_app: FastAPI) -> AsyncGenerator[None]:
        async with Registry("shop", interfaces=[HOST]) as registry:
            await asyncio.to_thread(registry.register, "Api", url=url, shared=True)
            yield

    app = FastAPI(lifespan=lifespan)
    app.add_api_route("/orders/{number}", get_order)
    return app


async def get_order(number: int) -> dict[str, int]:
    return {"order": number, "server": os.getpid()}


def server() -> None:
    with socket.create_server((HOST, 0)) as listener:  # listen first, so that no client finds a closed port
        app = create_app(f"http://{HOST}:{listener.getsockname()[1]}")
        uvicorn.Server(uvicorn.Config(app, log_level="warning")).run([listener])


def print_orders(client: httpx.Client) -> None:
    for number in range(4):
        order = client.get(f"{API}/orders/{number}").raise_for_status().json()
        print(f"order {order['order']} from server {order['server']}")


def demo(registry: Registry, client: httpx.Client) -> None:
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(subprocess.Popen([sys.executable, __file__, "server"])) for _ in range(2)]
        for process in servers:
            stack.callback(process.terminate)
        while len(registry.providers(API)) < 2:
            if any(process.poll() is not None for process in servers):
                sys.exit("A server failed to start")
            time.sleep(0.05)
        print_orders(client)
        servers[0].kill()
        servers[0].wait()
        print(f"killed server {servers[0].pid}")
        print_orders(client)


def main() -> None:
    if sys.argv[1:] == ["server"]:
        return server()
    with Registry(interfaces=[HOST]) as registry, httpx.Client(transport=Transport(registry)) as client:
        return print_orders(client) if sys.argv[1:] == ["client"] else demo(registry, client)


if __name__ == "__main__":
    main()
