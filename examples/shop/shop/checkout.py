"""A client of the price service. On any host: `python -m shop.checkout`."""

import os

from politics import Registry


def total(registry: Registry, basket: dict[str, int]) -> int:
    prices = registry.lookup("distributed://shop/Prices", timeout=10)
    return sum(prices.quote(item, quantity) for item, quantity in basket.items())


if __name__ == "__main__":
    with Registry(store=os.environ.get("POLITICS_STORE")) as registry:
        print(total(registry, {"apple": 3, "pear": 2}), "cents")
