"""`politics run` refuses an override that it would skip."""

import pytest

from politics import BadPolicy, Scheduler, ShardWorker, TokenWorker
from politics.cli.loading.overrides import reject_skipped_override

KINDS = pytest.mark.parametrize(
    ("base", "method", "options"),
    [
        (TokenWorker, "process", {"group": "shop"}),
        (ShardWorker, "process", {"group": "shop", "shards": 1}),
        (Scheduler, "run", {"name": "shop"}),
    ],
)


@KINDS
@pytest.mark.parametrize("override", [lambda self: None, lambda self, work=None: None, lambda *args: None])
def test_override_without_required_arguments_is_rejected(base, method, options, override):
    parent = type("Parent", (base,), {method: override})
    with pytest.raises(BadPolicy, match=rf"Shop\.{method}\(\).* __init__"):
        reject_skipped_override(type("Shop", (parent,), {})(**options))


@KINDS
def test_inherited_method_or_own_attribute_is_accepted(base, method, options):
    for attributes in ({}, {method: lambda self, order: None}, {method: "import"}):
        reject_skipped_override(type("Shop", (base,), attributes)(**options))
