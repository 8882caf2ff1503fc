"""Register a service in a ring, and serve calls until stopped.

    politics ring &  python hello_service.py &  python hello_client.py

Optional arguments are the hosts to search for a ring (e.g. localhost:7647). The default is the LAN and this host.
"""

import os
import sys
import threading

from discovery import RingFinger, serve
from discovery.rings import BROADCAST
from discovery.tuples import SimpleRenewer


class HelloWorld:
    def say_hello(self) -> str:
        return f"Hello, world! Yours, {os.getpid()}"


def main() -> None:
    ring = RingFinger(sys.argv[1:] or [BROADCAST, "localhost"]).lookup_ring_any()
    hello = HelloWorld()
    serve(hello)  # served objects are passed by reference
    ring.write(("name", "HelloWorld", hello, "says hello"), SimpleRenewer(30))  # expires within 30 s of our exit
    print(f"HelloWorld is in {ring}")
    threading.Event().wait()


if __name__ == "__main__":
    main()
