"""Periodic RQ jobs. Only one `rq cron` may run at a time, so run it under a lease.

On every host:

    export POLITICS_STORE=memcached://cache.example.com:11211
    politics lock shop-cron -- rq cron --path . rq_cron      # runs on one host, and enqueues
    rq worker --path .                                       # runs on every host
"""

from rq import cron


def poll_bank() -> None:
    """Look for new payments."""


cron.register(poll_bank, queue_name="default", interval=1)
