"""Registers servers under wildcard URLs, on a host with a network. Prints the warnings and probes of each, as JSON."""

import json
import logging.handlers
import socket
import subprocess
import threading

from discovery import Registry
from tests.support.waiting import until

ADDRESS, PUBLISHED_ADDRESS = "192.0.2.7", "192.0.2.8"
CHECKS = 5


class Server:
    """Answers every connection with an HTTP status, and records the address at which each one arrived."""

    def __init__(self, host: str) -> None:
        self.socket = socket.create_server((host, 0))
        self.port = self.socket.getsockname()[1]
        self.reached_at: list[str] = []
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            with self.socket.accept()[0] as connection:
                self.reached_at.append(connection.getsockname()[0])
                if connection.recv(4096):
                    connection.sendall(b"HTTP/1.0 204 No Content\r\n\r\n")


def main() -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    log = logging.handlers.BufferingHandler(1000)
    logging.getLogger("discovery").addHandler(log)
    servers: dict[str, Server] = {}

    def register(registry: Registry, name: str, listens_on: str, check: str, url_port: int = 0) -> None:
        server = servers[name] = Server(listens_on)
        url = f"http://0.0.0.0:{url_port or server.port}"
        registry.register(name, url=url, check=check.format(server.port), check_interval=0.05)

    with Registry("shop", store="memory://") as registry:
        register(registry, "Early", "127.0.0.1", "/health")
        for command in (
            "link add eth0 up type veth peer name far",
            "link set far up",
            f"address add {ADDRESS}/24 dev eth0",
        ):
            subprocess.run(["ip", *command.split()], check=True)
        until(lambda: any("Early" in record.getMessage() for record in log.buffer))
        register(registry, "Http", "127.0.0.1", "/health")
        register(registry, "Tcp", "127.0.0.1", "tcp://localhost:{}")
        register(registry, "Open", "0.0.0.0", "/health")
        register(registry, "OtherPort", "127.0.0.1", "tcp://localhost:{}", url_port=1)
        with Registry("shop", store="memory://", advertise=PUBLISHED_ADDRESS) as behind_nat:
            # Accept the published address without owning it, so that a probe would be seen.
            subprocess.run(["ip", "route", "add", "local", PUBLISHED_ADDRESS, "dev", "lo"], check=True)
            register(behind_nat, "Nat", "0.0.0.0", "/health")
            until(lambda: all(len(server.reached_at) > CHECKS for server in servers.values()))
        assert not any(provider.unhealthy for provider in registry.providers())
        assert all(offer.scope != "host" for offer in registry._publisher.offers.values())
    warnings = [record.getMessage() for record in log.buffer if "refuses" in record.getMessage()]
    results = {
        name: {
            "warnings": sum(f"/{name} " in warning and ADDRESS in warning for warning in warnings),
            "probes": sum(address != "127.0.0.1" for address in server.reached_at),
        }
        for name, server in servers.items()
    }
    print(json.dumps(results))


if __name__ == "__main__":
    main()
