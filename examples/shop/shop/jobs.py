"""The shop's scheduled jobs. On every host: `politics run shop.jobs:jobs`."""

from politics import Lock, Retry, Scheduler, Term
from shop import warehouse

jobs = Scheduler("shop")


@jobs.cron("0 3 * * *", timezone="Europe/Berlin")
def bill(term: Term) -> None:
    print(f"writing the bills of {term.local_tick:%Y-%m-%d}")


@jobs.every(10, on_error=Retry(retries=3, backoff=2))
def send_orders(term: Term) -> None:
    with Lock("stock", timeout=60) as stock:
        for order in ["order 1", "order 2"]:
            term.check()  # raises if the job must stop
            stock.check()  # raises if the lock was lost
            warehouse.send(order)
