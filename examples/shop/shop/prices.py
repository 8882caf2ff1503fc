"""The price service. On every host: `python -m shop.prices`."""

import os

from politics import Registry

CENTS = {"apple": 40, "pear": 55}


class Prices:
    def quote(self, item: str, quantity: int = 1) -> int:
        return CENTS[item] * quantity


if __name__ == "__main__":
    registry = Registry(app="shop", store=os.environ.get("POLITICS_STORE"))
    registry.register("Prices", Prices(), shared=True)
    print("serving prices", flush=True)
    registry.serve_forever()
