"""Redacts passwords in store URLs, and in the connection strings that people paste in place of one."""

import re

UNESCAPED_PASSWORD_HINT = "percent-encode special characters in the password: %25 %3A %2F %40 %3F %23 for % : / @ ? #"
NOT_A_URL_HINT = "expected a URL, with any password percent-encoded, as in postgresql://user:password@host/database"
MASKED_PASSWORD_HINT = "*** only stands for the password, which messages hide. Write the real password in its place"

PASSWORD_KEY = re.compile(
    r"""(?:password|passwd|passphrase|(?<!by)(?<!com)pass|pwd|secret|token|(?<![a-z])auth"""
    r"""|(?:account|access|api|private|secret|subscription)_?key)"""
    r"""(?:["']?\s*=|["']\s*:|:\s)\s*""",
    re.I,
)
"""The key before a secret in libpq, ADO.NET, JDBC, JSON or YAML syntax."""
_NEXT_OPTION = re.compile(
    r"&(?:ssl[\w-]*|host|hostaddr|port|user|db|dbname|\w*timeout|ca|cert|key|socket|durable|prefix|replicas"
    r"|evictions|sentinel_username)="
)
"""The start of a known option. Only that ends a password in a query, which may contain an unescaped `&`."""
_SCHEME = re.compile(r"""[\s"']*(?:b["'])?(?:jdbc:)?([\w+.-]+)://""")
"""A URL's scheme, also in quotes or in the `repr` of bytes."""
_USER_AT_HOST = re.compile(r"[^:@]*@[^:@]*:\d+[/?,]")
"""`user@host:port/`, which has no password."""
_FILE = re.compile(r"""[\s"']*(?:sqlite|memory):""")


def redacted(url: object) -> object:
    """Return `url` with `***` for each password. An object whose `repr` contains a password becomes a string."""
    text = url if isinstance(url, str) else repr(url)
    spans = _password_spans(text)
    if not spans:
        return url
    shown = ""
    position = 0
    for start, end in spans:
        if start >= position:  # a span that overlaps the previous one only extends its `***`
            shown += text[position:start] + "***"
        position = max(position, end)
    return shown + text[position:]


def has_masked_password(url: str) -> bool:
    """Return whether a password is `***`, as in a URL that was pasted from a message, or SQLAlchemy's `str(url)`."""
    return any(url[start:end].partition("&")[0] == "***" for start, end in _password_spans(url))


def describe_url_error(url: object, exc: Exception) -> object:
    """Return `exc`, or generic advice if `exc` might quote a misparsed fragment of the password."""
    text = url if isinstance(url, str) else repr(url)
    if _SCHEME.match(text) and has_masked_password(text):
        return MASKED_PASSWORD_HINT
    for start, end in _password_spans(text):
        if not _SCHEME.match(text):
            return NOT_A_URL_HINT
        delimiters = _password_delimiters(before=text[:start], after=text[end:])
        if delimiters is None:
            return NOT_A_URL_HINT
        needs_escaping = rf"[^!-~]|[{re.escape(delimiters)}]"  # anything but visible ASCII, or a delimiter
        if re.search(needs_escaping, text[start:end]):
            return UNESCAPED_PASSWORD_HINT
    return exc


def _password_delimiters(before: str, after: str) -> str | None:
    """Return the characters that a parser would misread in a password between these two parts of a URL.

    Return None if a URL cannot have a password there.
    """
    if after.startswith("@"):  # `user:password@host`
        return "/?#@:[]"
    follows_option_name = "?" in before and re.search(r"[?&]\w+=\Z", before)  # `?password=`
    if follows_option_name:
        return "#@&"
    return None


def _password_spans(text: str) -> list[tuple[int, int]]:
    """Return where passwords may be, in order. Unescaped ones can contain anything, so spans err on the long side."""
    spans = []
    in_userinfo = _userinfo_password(text)
    if in_userinfo:
        spans.append(in_userinfo)
    key = PASSWORD_KEY.search(text)
    while key:
        is_in_query = "?" in text[: key.start()]
        next_option = _NEXT_OPTION.search(text, key.end()) if is_in_query else None
        end = next_option.start() if next_option else len(text)
        spans.append((key.end(), end))
        key = PASSWORD_KEY.search(text, end)
    return sorted(spans)


def _userinfo_password(text: str) -> tuple[int, int] | None:
    """Return the span of the password in `user:password@host`, with or without a scheme."""
    scheme = _SCHEME.match(text)
    start = scheme.end() if scheme else 0
    at = text.rfind("@")
    if at < start or _FILE.match(text):
        return None
    before_last_at = text[start:at]
    if _USER_AT_HOST.match(before_last_at) and "?" in before_last_at:
        return None  # as in `me@db:5432/shop?application_name=a@b`: the colon starts a port, and the @ is in an option
    colon = text.find(":", start, at)
    if colon >= 0:
        return colon + 1, at
    if scheme:  # redis-cli reads `redis://password@host`
        has_password = scheme[1].startswith(("redis", "valkey")) and "/" not in before_last_at
    else:  # Oracle's tools read `user/password@host`
        has_password = "/" in text[1:at]
    return (start, at) if has_password else None
