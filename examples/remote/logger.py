"""Serve a standard `logging.Logger`, so that every client's lines appear in the server process.

python logger.py [server | client ADDRESS]
"""

import logging
import os

import both

from discovery import Server, connect


def server() -> str:
    logging.basicConfig(level=logging.INFO, format=f"{os.getpid()} %(levelname)s %(message)s")
    return Server("127.0.0.1").serve(logging.getLogger("shared"))


def client(address: str) -> None:
    logger = connect(address)
    logger.info("process %d started", os.getpid())
    logger.warning("process %d has nothing to do", os.getpid())
    print(f"process {os.getpid()} logged two lines on the server")


if __name__ == "__main__":
    both.run(server, client)
