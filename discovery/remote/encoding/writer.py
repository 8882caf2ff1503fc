"""Writes packed values as JSON."""

import json
from collections.abc import Iterator
from typing import Any

LONG_STRING = 4_000
"""From this many characters, searching a string for each of `_ESCAPED` is faster than escaping it."""

_ESCAPED = '"\\\n\x7f' + "".join(map(chr, range(32)))  # the ASCII characters that `json` escapes, common ones first

# Packing has detected any cycle, and has left base64 as `bytes`.
write_json = json.JSONEncoder(separators=(",", ":"), check_circular=False, default=bytes.decode).encode


def write_long_strings(packed: Any) -> Iterator[bytes]:
    """Yield what `write_json` writes, in pieces. That is faster for a few long strings, and otherwise slower."""
    if type(packed) is dict:
        [(tag, body)] = packed.items()
        yield f'{{"{tag}":'.encode()
        yield from write_long_strings(body)
        yield b"}"
    elif type(packed) is list and packed:
        for index, item in enumerate(packed):
            yield b"," if index else b"["
            yield from write_long_strings(item)
        yield b"]"
    elif type(packed) is bytes:
        yield from (b'"', packed, b'"')
    elif type(packed) is str and len(packed) >= LONG_STRING and _needs_no_escapes(packed):
        yield from (b'"', packed.encode(), b'"')
    else:
        yield write_json(packed).encode()


def _needs_no_escapes(text: str) -> bool:
    return text.isascii() and not any(character in text for character in _ESCAPED)
