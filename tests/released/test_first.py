"""Every incompatibility with the first release is listed, with a reason.

`first.json` is the snapshot of the names and commands of `0.1.0`, in the format of `public.py`.
"""

import json
import re
from pathlib import Path

from tests.released.losses import losses
from tests.released.public import commands, importable, names

FIRST = Path(__file__).with_name("first.json")
KNOWN = {
    r"discovery\.(client:Call|encoding:|remotespace:Board|shelf:|wire:)": "internals of a removed protocol",
    r"discovery:(Entry|EventStream|Request|ServiceProxy|Watch)\(": "users never construct these",
    r"(election|politics):Term\(": "users never construct these",
    r"discovery:(Entry\.held|EventStream\.number) ": "tuple space internals",
    r"discovery:Client\.(connect_timeout|lost|max_message|server|tls) ": "constructor arguments kept as attributes",
    r"discovery:Client\.lend\(": "its first argument, which only the library passes, was renamed",
    r"discovery:Registry\.(borrow|find|lookup)\(": "a number as the second argument keeps its old meaning",
    r"discovery(\.registration)?:Registration\(": "`retry` was the fixed delay, and is now the maximum",
    r"election:Event\(.*'reason' is bound to 'tick'": "0.2.0 inserted fields before the last one",
    r"election:Record\(.*'note' is bound to 'forgotten'": "0.2.0 inserted fields before the last one",
    r"election:Register is what programs write": "stores that lack the newer methods get defaults",
}
"""Patterns for the output of `losses`, each with the reason why the change is harmless or cannot be undone."""


def test_differences_from_the_first_release_are_exactly_the_known_ones() -> None:
    released = json.loads(FIRST.read_text())
    lost = losses(released["names"], names(importable(released["names"])))
    lost += losses(released["commands"], commands())
    assert [line for line in lost if not any(re.match(known, line) for known in KNOWN)] == []
    assert [known for known in KNOWN if not any(re.match(known, line) for line in lost)] == []
