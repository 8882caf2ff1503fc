"""Reports store URLs in which a deployment left a variable unexpanded or empty, such as `$HOME` in a crontab."""

import os
import re

from election.runtime.loggers import guarded_logger, warn_once
from election.stores.urls.passwords import redacted
from election.variables import POSSIBLE_VARIABLE

log = guarded_logger("election")

_EMPTY_PARTS = {
    "host": re.compile(r"(?:://|@):\d+(?:[/?]|$)"),  # redis://:6379/0
    "port": re.compile(r"://(?:[^@/]*@)?[^@/?]*(?<!unix):(?:/(?!/)|[?,]|$)"),  # redis://host:/0
    "user": re.compile(r"://@|^(?:postgres|mysql|mariadb)[\w+]*://:\*"),  # mysql://@host or mysql://:***@host
    "server in the list": re.compile(r"^memcacheds?://[^/?]*,\s*(?:[/?]|$)"),  # memcached://a,b,
}
_EMPTY_OPTION = re.compile(r"[?&]([\w-]+)=(?=&|$)")


def warn_about_placeholders(url: str) -> None:
    """Warn if a part of a server's URL, other than the password, is empty or looks like a variable.

    This is not an error: a database or key prefix with that very name may already hold data.
    """
    shown = str(redacted(url))
    found = POSSIBLE_VARIABLE.search(shown)
    if found:
        warn_once(log, "store URL %r contains the unexpanded variable %s, which is used literally", shown, found[0])
    empty = [part for part, pattern in _EMPTY_PARTS.items() if pattern.search(shown)]
    empty += [f"option {name}" for name in _EMPTY_OPTION.findall(shown)]
    for part in empty:
        warn_once(log, "store URL %r has an empty %s. Check for an unset variable, or remove it", shown, part)


def check_path(path: str) -> None:
    """Raise ValueError if a file path contains an unexpanded variable. Only warn if that name exists on disk."""
    for found in POSSIBLE_VARIABLE.finditer(path):
        rest_of_name = re.split(r"[/\\]", path[found.end() :])[0]
        literal = path[: found.end()] + rest_of_name  # the path up to the file or directory that has the variable
        if not os.path.exists(os.path.expanduser(literal)):
            raise ValueError(
                f"the variable {found[0]} was not expanded. Use the full path, or ~ for the home "
                f"directory. If the name is intended, create {literal!r} first"
            )
        warn_once(log, "store path %r contains the unexpanded variable %s; using it because it exists", path, found[0])
