"""A shared logger: every process's lines appear in the terminal of the serving process.

politics share examples/sharing/logger.py --store local://     # in several terminals; then stop the one that prints
"""

import logging
import os
import time


def server() -> logging.Logger:
    return logging.getLogger("shared")


def client(logger: logging.Logger) -> None:
    for number in range(1, 11):
        logger.info("line %d of process %d", number, os.getpid())
        time.sleep(1)
