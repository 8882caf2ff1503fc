"""Reads environment variables as an env file may leave them: `docker run --env-file` keeps quotes and spaces."""

import os

from election.runtime.loggers import guarded_logger, warn_once

log = guarded_logger("election")

_QUOTES = ('"', "'")


def strip_quotes(text: str) -> str:
    """Remove surrounding quotes, and the spaces beside them. Text without quotes is returned unchanged."""
    stripped = text.strip()
    if len(stripped) > 1 and stripped[0] == stripped[-1] and stripped[0] in _QUOTES:
        return stripped[1:-1].strip()
    return text


def read_variable(name: str) -> str:
    """Return a variable without surrounding quotes and spaces, or "" if it is unset."""
    return strip_quotes(os.environ.get(name, "")).strip()


def warn_about_literal_secret(name: str, secret: str) -> None:
    """Warn if the secret from the variable `name` has quotes or spaces around it. The secret is never logged.

    Removing them would lock out the peers that use the secret as it was given to them.
    """
    line = secret.rstrip("\r\n")
    if strip_quotes(line) != line:
        extra = "quotes"
    elif line.strip() != line:
        extra = "spaces"
    else:
        return
    warn_once(
        log,
        "$%s has %s around it, which count as part of it. If an env file left them, remove them on all hosts together",
        name,
        extra,
    )
