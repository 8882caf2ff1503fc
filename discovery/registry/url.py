"""Parses and validates service URLs, `distributed://app/Service`. Pure."""

import re
from typing import Any, NamedTuple

from discovery.errors import BadURL

SCHEME = "distributed"
_NAME = re.compile(r"[^\s/?#\x00-\x1f\x7f]{1,64}")


class ServiceURL(NamedTuple):
    """A service URL, `distributed://app/Service`. `str()` formats it."""

    app: str
    service: str

    def __str__(self) -> str:
        return f"{SCHEME}://{self.app}/{self.service}"

    @classmethod
    def parse(cls, text: str) -> "ServiceURL":
        """Parse a service URL, or raise `BadURL`."""
        scheme, separator, rest = text.partition("://") if isinstance(text, str) else ("", "", "")
        app, slash, service = rest.partition("/")
        if scheme != SCHEME or not separator or not slash:
            hint = ", or pass a bare name to find()" if isinstance(text, str) and _NAME.fullmatch(text) else ""
            raise BadURL(f"Invalid service URL {text!r}. Use {SCHEME}://app/Service{hint}")
        return cls(check_name(app, "app", text), check_name(service, "service", text))


def check_name(value: Any, what: str, within: object = None) -> str:
    """Return `value` if it is a valid app or service name, or raise `BadURL`. `within` is the URL it came from."""
    if isinstance(value, str) and _NAME.fullmatch(value):
        return value
    where = "" if within is None else f" in {within!r}"
    is_url = within is None and isinstance(value, str) and "/" in value
    hint = f", or pass {SCHEME}://app/Service to lookup()" if is_url else ""
    raise BadURL(f"Invalid {what} name {value!r}{where}. Use 1 to 64 characters without whitespace, /, ? or #{hint}")
