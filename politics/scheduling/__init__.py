"""`Scheduler` runs many scheduled jobs, each tick on one host. Start at `scheduler.py`."""
