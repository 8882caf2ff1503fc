"""The manual describes every key of `politics status --json`."""

import ast
import inspect
import re
from collections.abc import Iterator

from election.record import State
from politics.cli.output import status_json
from politics.cli.output.status_json import json_row
from tests.support.overview import NOON, idle_job, row, shards, silent
from tests.support.processes import ROOT

SECTION = (ROOT / "docs/cli.md").read_text().partition("### JSON output")[2].partition("\n#")[0]
ADVICE = "add them to the table under 'JSON output' in docs/cli.md"
SAMPLES = [
    row(crashes=1, errors=1, retries=1, retry_ms=5000),
    idle_job("shop/bill", scheduler="shop", paused=True),
    shards("index", State.HELD, State.OPEN),
    silent(),
]


def keys_in_the_source() -> Iterator[str]:
    """Yield the keys that `status_json` spells out, including those that only a rare state produces."""
    for node in ast.walk(ast.parse(inspect.getsource(status_json))):
        match node:
            case ast.Dict(keys=keys):
                yield from (str(key.value) for key in keys if isinstance(key, ast.Constant))
            case ast.Subscript(slice=ast.Constant(value=str(key)), ctx=ast.Store()):
                yield key


def keys_at_any_depth(value: object) -> Iterator[str]:
    if isinstance(value, dict):
        yield from value
        yield from keys_at_any_depth(list(value.values()))
    elif isinstance(value, list):
        for item in value:
            yield from keys_at_any_depth(item)


def test_every_key_is_documented() -> None:
    keys = {*keys_in_the_source(), *keys_at_any_depth([json_row(sample(NOON)) for sample in SAMPLES])}
    assert {"similar", "cannot_lead", "store_url", "retry_ms"} <= keys
    assert keys - set(re.findall(r'[`"](\w+)[`"]', SECTION)) == set(), ADVICE


def test_every_key_of_a_group_has_its_own_row() -> None:
    """A nested key with the same name, such as a member's `host`, does not document it."""
    first_column = " ".join(re.findall(r"^\| (`.*?) \|", SECTION, re.MULTILINE))
    keys = {key for sample in SAMPLES for key in json_row(sample(NOON))}
    assert keys - set(re.findall(r"`(\w+)`", first_column)) == set(), ADVICE
