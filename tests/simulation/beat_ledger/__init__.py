"""The manual's promises to the owner of a Celery beat entry: was each tick sent, once, and with its own time?

    python -m tests.simulation.beat_ledger FIRST_SEED COUNT

Real `LeaderScheduler`s send crontab and interval entries on the fake clock, through deployments, kills and outages of
the broker and the store. The broker writes a ledger: each task's entry, when it arrived, and its `politics_tick`. The
judge reads only that ledger, and the test's own notes on what it did. It never sees the lease record.

| Module | Job |
|---|---|
| `hosts` | turns a seed into entries and events, plays them, and returns the story |
| `judge` | defines the story, and matches its tasks with the scheduled ticks |

**Not covered:** django-celery-beat, other kinds of schedule, DST, wrong clocks, a beat that wakes up from a freeze, and
a store that loses its data together with all beats.
"""
