"""Register a logger in a ring with one line. Clients find it by class name.

    politics ring &  python logger.py service &  python logger.py client

Further arguments are the hosts to search for a ring (e.g. localhost:7647). The default is the LAN and this host.
Without any arguments, the script runs all three parts. The registration survives restarts of the ring.
"""

import os
import subprocess
import sys
import threading

from discovery import RingFinger, RingServer
from discovery.rings import BROADCAST, Registration, find, services


class Logger:
    def info(self, text: str) -> None:
        print(f"INFO {text}\n", end="", flush=True)  # a single write, so that threads cannot interleave


def service(finger: RingFinger) -> None:
    with Registration(Logger(), finger=finger) as registration:
        registration.wait()
        print(f"{registration}\n", end="", flush=True)
        threading.Event().wait()


def client(finger: RingFinger) -> None:
    find("Logger", finger=finger, timeout=60).info(f"process {os.getpid()} was here")
    for host, found in services(finger).items():
        for _, name, _, description in found:
            print(f"{name} is on {host}: {description}")


def both() -> None:
    with RingServer(port=0, host="127.0.0.1", announce=False) as ring:
        host = f"127.0.0.1:{ring.port}"
        with subprocess.Popen([sys.executable, __file__, "service", host]) as other:
            try:
                client(RingFinger([host]))
            finally:
                other.terminate()


def main() -> None:
    match sys.argv[1:]:
        case ["service", *hosts]:
            service(RingFinger(hosts or [BROADCAST, "localhost"]))
        case ["client", *hosts]:
            client(RingFinger(hosts or [BROADCAST, "localhost"]))
        case _:
            both()


if __name__ == "__main__":
    main()
