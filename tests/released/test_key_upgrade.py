"""A fleet of the last release that has no key takes the upgrade steps, one host at a time."""

import sys

import pytest

from tests.released import PREVIOUS
from tests.support.processes import running

KEY = {"POLITICS_SHARED_KEY": "k" * 32}
OPTIONAL_KEY = KEY | {"POLITICS_SHARED_KEY_MODE": "optional"}
STEPS = {
    "no key": (PREVIOUS, {}),
    "key added": (PREVIOUS, OPTIONAL_KEY),
    "upgraded": ("today", OPTIONAL_KEY),
    "key required": ("today", KEY),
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


@pytest.mark.parametrize(
    "steps",
    [("no key", "key added"), ("key added", "upgraded"), ("upgraded", "key required"), ("key added", "key required")],
    ids=" and ".join,
)
def test_hosts_at_neighboring_steps_call_and_borrow_from_each_other(steps, versions, tmp_path):
    def host(step, name, other):
        version, variables = STEPS[step]
        command = [*versions[version], sys.executable, "-c", HOST, f"sqlite:///{tmp_path}/store.db", name, other]
        return running(*command, env=variables | {"XDG_STATE_HOME": str(tmp_path / name)})

    with host(steps[0], "a", "b") as behind, host(steps[1], "b", "a") as ahead:
        behind.line("used ['b'] ['b'] ['b']")
        ahead.line("used ['a'] ['a'] ['a']")
