"""Hold back the orders while someone counts the stock: `POLITICS_STORE=local:// python -m shop.stocktake`."""

from politics import Lock

if __name__ == "__main__":
    with Lock("stock"):
        input("No orders are being sent. Count the stock, then press Enter. ")
