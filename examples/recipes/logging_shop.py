"""An application that logs normally and also forwards each record to `one_log.py`."""

import logging
import os

from politics.integrations.logs import RemoteLogHandler

if __name__ == "__main__":
    remote = RemoteLogHandler(store=os.environ.get("POLITICS_STORE"))
    logging.basicConfig(level=logging.INFO, handlers=[remote, logging.StreamHandler()])
    logging.info("the shop is open")
