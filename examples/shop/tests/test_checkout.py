"""Call the service through a registry that only this process can see."""

from politics import Registry
from shop.checkout import total
from shop.prices import Prices


def test_total_adds_up_the_basket():
    with Registry("shop", store="memory://", interfaces=["127.0.0.1"]) as registry:
        registry.register("Prices", Prices())
        assert total(registry, {"apple": 1, "pear": 2}) == 150
