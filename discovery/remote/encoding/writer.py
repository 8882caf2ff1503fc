"""Writes packed values as JSON, with less overhead than `json.dumps`."""

import json
from collections.abc import Callable
from typing import Any

LONG_STRING = 4_000
"""From this many characters, searching a string for each of `_ESCAPED` is faster than escaping it."""

_ESCAPED = '"\\\n\x7f' + "".join(map(chr, range(32)))  # the ASCII characters that `json` escapes, common ones first


def _quote_long(text: str) -> str:
    """Return a string as JSON."""
    if len(text) < LONG_STRING or not text.isascii() or any(character in text for character in _ESCAPED):
        return json.encoder.encode_basestring_ascii(text)
    return f'"{text}"'


def _prepared_encoder(quote: Callable[[str], str] = json.encoder.encode_basestring_ascii) -> Callable[[Any], str]:
    """Return a reusable JSON encoder, which writes strings with `quote`.

    `json.dumps` builds a new encoder per call, which costs more than encoding a short value. Packing detects cycles,
    so the encoder skips that check.
    """
    prepare = getattr(json.encoder, "c_make_encoder", None)  # undocumented, and missing without the C accelerator
    if prepare is None:
        return json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
    write = prepare(
        None,  # markers, for the check for cycles
        None,  # default
        quote,
        None,  # indent
        ":",
        ",",
        False,  # sort_keys
        False,  # skipkeys
        True,  # allow_nan
    )
    return lambda packed: "".join(write(packed, 0))  # 0 is the indentation level


write_json = _prepared_encoder()
write_long_strings = _prepared_encoder(_quote_long)
"""Writes the same text as `write_json`: faster for long strings, such as encoded bytes, and slower for short ones."""
