"""Hosts of the last release and of the current one use each other, whether their shared key is optional or required."""

import sys

import pytest

from tests.released import PREVIOUS
from tests.support.processes import running

KEY = {"POLITICS_SHARED_KEY": "k" * 32}
OPTIONAL_KEY = KEY | {"POLITICS_SHARED_KEY_MODE": "optional"}
STEPS = {
    "key optional": (PREVIOUS, OPTIONAL_KEY),
    "key required": (PREVIOUS, KEY),
    "upgraded, key optional": ("today", OPTIONAL_KEY),
    "upgraded, key required": ("today", KEY),
}
HOST = """
import sys
from politics import Registry, Shared

store, me, other = sys.argv[1:]
with Registry("office", store=store) as registry, Shared(me, lambda: [me], store=store) as mine:
    mine.copy()
    registry.register(me, [me])
    called = registry.find(other, timeout=60).copy()
    with registry.borrow(other, timeout=60) as lent, Shared(other, store=store) as theirs:
        print("used", called, lent.copy(), theirs.copy())
    registry.serve_forever()
"""


@pytest.mark.parametrize("after", ["upgraded, key optional", "upgraded, key required"])
@pytest.mark.parametrize("before", ["key optional", "key required"])
def test_hosts_call_and_borrow_from_each_other(before, after, versions, tmp_path):
    def host(step, name, other):
        version, variables = STEPS[step]
        command = [*versions[version], sys.executable, "-c", HOST, f"sqlite:///{tmp_path}/store.db", name, other]
        return running(*command, env=variables | {"XDG_STATE_HOME": str(tmp_path / name)})

    with host(before, "a", "b") as behind, host(after, "b", "a") as ahead:
        behind.line("used ['b'] ['b'] ['b']")
        ahead.line("used ['a'] ['a'] ['a']")
