"""Keeps the secrets of a plugin's URL out of messages.

We do not know a plugin's options, so everything but the scheme, the hosts, the path and `prefix` counts as a secret.
That includes the user, which may be a token.
"""

import re
from typing import NamedTuple
from urllib.parse import quote, quote_plus, unquote, unquote_plus

from election.register import PREFIX_PATTERN
from election.stores.adapters import ADAPTERS
from election.stores.prefix import split_prefix
from election.stores.urls.application_urls import own_scheme
from election.stores.urls.passwords import redacted

_SCHEME = r"(?<![\w+.-])([\w+.-]+):/+"
_OPTION_SEPARATOR = r"[?&;#]"
_LONG_SECRET_CHARACTERS = 8
"""A shorter secret is hidden only as a whole word. Otherwise `?w=1` would garble `127.0.0.1`."""


class _Parts(NamedTuple):
    """What follows `scheme://`.

    If an `@` follows a `?`, either may be part of a secret. `login` and `options` then overlap, and leave no location.
    """

    login: str
    location: str
    options: str


def _split(text: str) -> _Parts:
    before_options = re.split(_OPTION_SEPARATOR, text, maxsplit=1)[0]
    login, at, _ = text.rpartition("@")
    return _Parts(login, location=before_options[len(login + at) :], options=text.removeprefix(before_options))


def shown_url(url: object) -> object:
    """Return any store URL with `***` for its secrets. An object whose `repr` contains one becomes a string."""
    text = url if isinstance(url, str) else repr(url)
    scheme = re.search(_SCHEME, text)
    if not scheme or own_scheme(scheme[1].lower()) in ADAPTERS:
        return redacted(url)
    rest, prefix = split_prefix(text[scheme.end() :])
    parts = _split(rest)

    shown = text[: scheme.end()]
    if parts.login:
        shown += "***@" if parts.location else "***"
    shown = str(redacted(shown + parts.location))  # as in `host,password=…`

    options = []
    if prefix is not None:
        options.append(f"prefix={prefix}" if re.fullmatch(PREFIX_PATTERN, prefix) else "prefix=***")
    if parts.options:
        options.append("***")
    if options:
        shown += "?" + "&".join(options)
    return url if shown == text else shown


def without_login(identity: str, url: str) -> str:
    """Return an identity that quotes `url` or its login with `***` for those. An option's value alone stays."""
    identity = identity.replace(url, str(shown_url(url)))
    login = _split(url.partition("://")[2]).login
    if login:
        identity = identity.replace(f"{login}@", "***@")
    return identity


def without_secrets(message: str, url: str) -> str:
    """Return a driver's message with `***` for each secret of `url`, whether it quotes the URL or only a value."""
    patterns = []
    for secret in sorted(_secrets(url), key=len, reverse=True):
        if len(secret) >= _LONG_SECRET_CHARACTERS:
            patterns.append(re.escape(secret))
        else:
            patterns.append(rf"(?<!\w)(?<!\d\.){re.escape(secret)}(?!\w|\.\d)")
    pieces = message.split(url)
    if patterns:  # in any case, because a driver may take a token for a host name
        pieces = [re.sub("|".join(patterns), "***", piece, flags=re.I) for piece in pieces]
    return str(shown_url(url)).join(pieces)


def _secrets(url: str) -> set[str]:
    """Return the login and the option values of a URL, in the spellings that a driver may give them."""
    parts = _split(url.partition("://")[2])
    values = parts.login.split(":", 1)
    for option in re.split(_OPTION_SEPARATOR, parts.options):
        name, equals, value = option.partition("=")
        values.append(value if equals else name)
    # A driver may cut an unescaped password at a delimiter, or split a value such as `KEY:secret,KEY:secret`.
    values += [piece for value in values for piece in re.split(r"[:/?#@,]", value)]

    spellings = set(values)
    for value in values:
        for decoded in (unquote(value), unquote_plus(value)):
            escaped = repr(decoded)[1:-1]
            raw = decoded.encode(errors="replace")
            spellings |= {decoded, escaped, quote(raw), quote(raw, safe=""), quote_plus(raw)}
    return {spelling for spelling in spellings if spelling.strip()}
