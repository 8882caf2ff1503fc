"""Removes secrets from an error's text before it is stored, announced or logged."""

import re

from election.stores.urls.passwords import PASSWORD_KEY, redacted

MAX_MESSAGE_CHARS = 50_000
"""Longer messages lose their middle. A search holds the GIL, and must not delay lease renewal."""
_VALUE = r"""(?P<secret>"[^"\n]*"|'[^'\n]*'|[^\s"'&]+)"""
_NOT_A_CLASS = r"(?!(?<=[a-z])[a-z]{1,10}:\s)"  # such as `InvalidToken: expired`
_SECRETS = (
    re.compile(_NOT_A_CLASS + PASSWORD_KEY.pattern + _VALUE, re.IGNORECASE),
    re.compile(r"""--(?:[a-z]+-){0,3}(?:password|passwd|passphrase|pass|secret|token|api-key)(?:["'],)?\s+""" + _VALUE),
    re.compile(r"""\b(?:mysql|mariadb)[^\n]{0,300}?[\s"']-p""" + _VALUE),
    re.compile(r"\b(?:Bearer|Authorization: Basic)\s" + _VALUE),
)
"""A secret after its key, a command's option, MySQL's `-pSECRET`, and an HTTP header."""
_SCHEME = re.compile(r"(?<![\w+])[\w+]+://")
_URL_CHARACTERS = r"""(?>(?:[^\s"'<>]|'(?=\w))*)"""
_WEB_URL = re.compile(r"\b(?P<scheme>https?://)(?P<rest>[\w.-]++(?::\d++)?/" + _URL_CHARACTERS + ")", re.IGNORECASE)
"""An HTTP URL without a login, so that an `@` belongs to its path."""
_URL = re.compile(r"(?<![\w+])(?P<scheme>[\w+]++:(?://|\\/\\/))(?P<rest>" + _URL_CHARACTERS + ")")
"""Any URL, also with the escaped slashes of JSON."""
_URL_WITHOUT_SCHEME = re.compile(
    r"""\b(?P<scheme>url(?:[:=] ?["']?| ["']))(?![\w+]++:[/\\])(?P<rest>[\w.:-]*+/""" + _URL_CHARACTERS + ")",
    re.IGNORECASE,
)
"""What a message calls a URL, as in requests' `Max retries exceeded with url: /path`."""
_HOST = re.compile(r"[^/?#\\]*")
_SERVICE = re.compile(r"[^/?#]*(?:/[^/?#]*(?:\?.*)?)?")
"""`app/Service` and a metadata filter, which are announced anyway."""
_LOGIN = re.compile(r"^[^/]*@")
_CLOSING_PUNCTUATION = ".,;:)]}"


def mask_passwords(text: str) -> str:
    """Replace the passwords in connection strings and command lines with `***`, and cut each URL to scheme and host.

    The path of a webhook or a bot is itself a secret, and nothing tells it from a harmless one.
    """
    if len(text) > MAX_MESSAGE_CHARS:
        half = MAX_MESSAGE_CHARS // 2
        text = f"{text[:half]}…{text[-half:]}"
    for pattern in _SECRETS:
        text = pattern.sub(_mask_secret, text)
    text = _WEB_URL.sub(_cut_url, text)
    text = re.sub(r"\S+", lambda match: _mask_userinfo(match[0]), text)
    text = _URL.sub(_cut_url, text)
    return _URL_WITHOUT_SCHEME.sub(_cut_url, text)


def _mask_secret(match: re.Match[str]) -> str:
    before_secret = match.string[match.start() : match.start("secret")]
    return f"{before_secret}***"


def _mask_userinfo(word: str) -> str:
    """Mask `user:password@host`. `redacted` takes its whole argument for one URL, so it gets only that part."""
    before, at, host = word.rpartition("@")
    scheme = _SCHEME.search(before)
    if not scheme and ":" not in before:  # e.g. an email address
        return word
    start = scheme.start() if scheme else 0
    return f"{before[:start]}{redacted(before[start:] + at)}{host}"


def _cut_url(match: re.Match[str]) -> str:
    """Return a URL without its login, and with `/***` for whatever follows its host."""
    scheme = match["scheme"]
    rest = match["rest"]
    if scheme.endswith("//") and rest.startswith("/"):  # a file, as in sqlite:///jobs.db
        return match[0]
    kept = (_SERVICE if scheme == "distributed://" else _HOST).match(rest)
    assert kept is not None  # both match an empty string
    place = _LOGIN.sub("", kept[0])
    after_place = rest[kept.end() :]
    path = after_place.rstrip(_CLOSING_PUNCTUATION)
    if path in ("", "/"):
        return scheme + place + after_place
    return f"{scheme}{place}/***{after_place[len(path) :]}"
