"""The released `discovery.remote.listener.RareWarnings`."""

import logging

from election.retries import LogThrottle


class RareWarnings:
    """Deprecated: use `election.retries.LogThrottle.warn`."""

    def __init__(self, log: logging.Logger, *, every: float = 10.0) -> None:
        self._throttle = LogThrottle(log, every=every)

    def __call__(self, key: str, text: str, *args: object) -> None:
        """Log a warning, unless one with the same key was logged in the last `every` seconds."""
        self._throttle.warn(key, text, *args)
