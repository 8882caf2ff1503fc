"""The recipes in docs/registry.md, with the provider in another process."""

import contextlib
import copy
import operator
import pickle
from collections.abc import Iterator
from typing import Any

import pytest

from discovery.errors import NoSuchMethod, RemoteError
from politics import AsyncProxy, Registry
from tests.support.documentation import blocks
from tests.support.processes import ROOT, python
from tests.support.waiting import DEADLINE

URL = "distributed://shop/Prices"
OPEN_REGISTRY = """
import sys
from politics import Registry
registry = Registry("shop", store=sys.argv[1], interfaces=["127.0.0.1"])
"""
SERVE = """
registry.register("Prices", Prices())
print("serving")
registry.serve_forever()
"""


def recipe(containing: str) -> str:
    (code,) = [block for block in blocks(ROOT / "docs/registry.md") if containing in block]
    return code


@contextlib.contextmanager
def serving(code: str, store: str) -> Iterator[Any]:
    """Serve the code's `Prices` in another process, and yield a proxy for it."""
    with python(code + OPEN_REGISTRY + SERVE, store) as provider:
        provider.line("serving")
        with Registry(store=store, interfaces=["127.0.0.1"]) as registry:
            yield registry.lookup(URL, timeout=DEADLINE)


def client_output(code: str, call: str, store: str) -> str:
    """Make a call in a new process, so that the code's `@by_value` classes stay out of this one."""
    with python(f"{code}{OPEN_REGISTRY}registry.lookup({URL!r}, timeout={DEADLINE})\n{call}", store) as client:
        status, output = client.result()
    assert status == 0, output
    return output


def test_proxy_reads_only_declared_attributes_and_streams_generators(old_store: str) -> None:
    code = recipe("@readable") + "Prices.margin = 3\n"
    with serving(code, old_store) as prices:
        assert client_output(code, "show_catalog(registry)", old_store) == "EUR\n['apple', 'pear']"
        assert callable(prices.currency)
        with pytest.raises(NoSuchMethod):
            prices.margin()
        with pytest.raises(AttributeError):
            prices.currency = "USD"
        assert not hasattr(prices, "_cache")
        assert hasattr(prices, "anything")


def test_proxy_forwards_no_operators_and_returns_copies(old_store: str) -> None:
    code = "import contextlib\nclass Prices(dict, contextlib.nullcontext): pass\n"
    with serving(code, old_store) as prices:
        assert prices, "it is true although the dictionary is empty"
        assert not isinstance(prices, dict)
        prices.update(apple=[40])
        prices.get("apple").append(45)
        assert prices.get("apple") == [40]
        for operation in (len, iter, operator.itemgetter("apple"), lambda proxy: "apple" in proxy):
            with pytest.raises(TypeError):
                operation(prices)
        with pytest.raises(TypeError), prices:
            pass
        with pytest.raises(KeyError):
            prices.pop("banana")


def test_proxy_can_be_copied_but_pickling_it_says_to_pass_the_url(old_store: str) -> None:
    with serving(recipe("CENTS =").partition("if __name__")[0], old_store) as prices:
        assert copy.copy(prices).quote("apple") == copy.deepcopy(prices).quote("apple") == 40
        for value in (prices, prices.quote, AsyncProxy(prices)):
            with pytest.raises(TypeError, match="URL"):
                pickle.dumps(value)


def test_listed_provider_can_be_called_at_its_own_address(old_store: str) -> None:
    with serving(recipe("CENTS =").partition("if __name__")[0], old_store):
        assert client_output(recipe("def ask_every_provider"), "ask_every_provider(registry)", old_store) == "40"


def test_client_catches_an_exception_that_is_passed_by_value(old_store: str) -> None:
    code = recipe("class SoldOut")
    with serving(code, old_store):
        assert client_output(code, "show_price(registry, 'pear')", old_store) == "sold out: pear"


def test_undecorated_exception_arrives_as_a_remote_error(old_store: str) -> None:
    code = recipe("class SoldOut").replace('@by_value(name="shop.SoldOut")', "")
    with serving(code, old_store) as prices, pytest.raises(RemoteError) as caught:
        prices.quote("pear")
    assert caught.value.type_name.endswith("SoldOut")
    assert "in quote" in caught.value.remote_traceback
