"""A central logger as a service. Clients call either the class or its singleton instance.

python logger.py server        in one terminal
python logger.py client        in another terminal; without an argument it runs both
"""

import logging
import os
import subprocess
import sys

from politics import Registry


def local_registry(app: str = "") -> Registry:
    """Return a registry limited to this host. A plain `Registry(app)` covers the whole network."""
    return Registry(app, interfaces=["127.0.0.1"])


class Logger:
    """`new` always returns the same instance."""

    _log = logging.getLogger("distributed")

    @classmethod
    def new(cls) -> "Logger":
        return _instance

    @classmethod
    def debug(cls, text: str) -> None:
        cls._log.debug(text)

    @classmethod
    def info(cls, text: str) -> None:
        cls._log.info(text)

    @classmethod
    def warning(cls, text: str) -> None:
        cls._log.warning(text)

    @classmethod
    def error(cls, text: str) -> None:
        cls._log.error(text)

    @classmethod
    def fatal(cls, text: str) -> None:
        cls._log.fatal(text)


_instance = Logger()


def server() -> None:
    logging.basicConfig(format=f"{os.getpid()} %(levelname)s %(message)s")
    logging.getLogger("distributed").setLevel(logging.DEBUG)
    registry = local_registry("logs")
    registry.register("Logger", Logger)
    registry.serve_forever()


def client() -> None:
    with local_registry() as registry:
        logger_class = registry.find("Logger", timeout=30)
        logger_class.info(f"the class was called by {os.getpid()}")
        logger = logger_class.new()
        logger.debug(f"the instance was called by {os.getpid()}")
        print(f"a second one is the same: {logger_class.new() == logger}")


def main() -> None:
    match sys.argv[1:]:
        case ["server"]:
            server()
        case ["client"]:
            client()
        case _:
            with subprocess.Popen([sys.executable, __file__, "server"]) as other:
                try:
                    client()
                finally:
                    other.terminate()


if __name__ == "__main__":
    main()
