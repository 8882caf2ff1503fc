"""Every Huey consumer enqueues periodic tasks, so run just one such consumer, under a lease.

On every host:

    export POLITICS_STORE=memcached://cache.example.com:11211
    politics lock shop-huey -- huey_consumer huey_shop.huey      # runs on one host, and enqueues
    huey_consumer --no-periodic huey_shop.huey                   # runs on every host, and only executes

`SqliteHuey` needs no server but works on one host only. Use `RedisHuey` for several.
"""

import os

from huey import SqliteHuey, crontab

huey = SqliteHuey("shop", filename=os.environ.get("HUEY_FILE", "huey.db"))


@huey.periodic_task(crontab(minute="*"))
def poll_bank() -> None:
    """Look for new payments, once a minute."""
    print("polled the bank", flush=True)
