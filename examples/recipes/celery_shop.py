"""Run `celery beat` on several hosts; only the leader sends tasks.

    celery -A celery_shop beat -S politics.integrations.celery:LeaderScheduler

`$BROKER` is the broker URL, and `$POLITICS_STORE` is the lease store.
"""

import os
from typing import Any

from celery import Celery
from celery.schedules import crontab

app = Celery("shop", broker=os.environ.get("BROKER", "redis://localhost:6379/0"))
app.conf.beat_schedule = {
    "poll-bank": {"task": "poll_bank", "schedule": 1.0},
    "send-invoices": {"task": "send_invoices", "schedule": crontab(hour="3", minute="0")},
}
app.conf.politics_lease_ttl = 2.0  # seconds before an unresponsive beat is replaced


@app.task(name="poll_bank", bind=True)
def poll_bank(self: Any) -> None:
    """Look for new payments."""
    print("tick", self.request.headers["politics_tick"], flush=True)
