"""Two servers publish the same class under different app names, and clients select one by URL.

python user_servers.py server        in two terminals
python user_servers.py client        in a third; without an argument the program runs all of them
"""

import contextlib
import subprocess
import sys

from discovery.errors import ServiceNotFound, ServiceTaken
from politics import Registry


def local_registry(app: str = "") -> Registry:
    """Return a registry limited to this host. A plain `Registry(app)` covers the whole network."""
    return Registry(app, interfaces=["127.0.0.1"])


class User:
    app = ""

    def __init__(self, username: str) -> None:
        self._username = username

    def where(self) -> str:
        return f"{self._username} lives in {self.app}"


def serve_users(number: int) -> Registry:
    """Publish `User` as `user_server_NUMBER`, or with the next number if that one is taken."""
    registry = local_registry(f"user_server_{number}")
    User.app = registry.app
    try:
        registry.register("User", User, description=f"users of server {number}")
    except ServiceTaken:
        registry.close()
        return serve_users(number + 1)
    return registry


def server() -> None:
    with local_registry() as scout:
        with contextlib.suppress(ServiceNotFound):
            scout.find("User", timeout=1)  # a new registry needs a moment to discover services
        running = scout.services((None, "User", None, None))
    registry = serve_users(1 + len(running))
    print(f"{registry.app} is ready", flush=True)
    registry.serve_forever()


def client() -> None:
    with local_registry() as registry:
        first = registry.lookup("distributed://user_server_1/User", timeout=30)
        second = registry.lookup("distributed://user_server_2/User", timeout=30)
        print(first("Alice").where())
        print(second("Bob").where())
        for name in ("Carol", "Dave"):
            print(registry.find("User")(name).where())  # round-robin
        for service in registry.services((None, "User", None, None)):
            print(f"distributed://{service.app}/{service.service}: {service.description}")


def main() -> None:
    match sys.argv[1:]:
        case ["server"]:
            server()
        case ["client"]:
            client()
        case _:
            with contextlib.ExitStack() as stack:
                for _ in range(2):
                    command = [sys.executable, __file__, "server"]
                    other = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
                    stack.callback(other.terminate)
                    assert other.stdout is not None
                    print(other.stdout.readline(), end="")  # wait until it is ready
                client()


if __name__ == "__main__":
    main()
