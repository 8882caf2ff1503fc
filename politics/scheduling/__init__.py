"""`Scheduler` runs many scheduled jobs, each tick on one host.

- `scheduler.py` has the public class. Start reading there. `decorators.py` has its methods that register jobs.
- `job_definition.py` checks and wraps a job's function, and `decorator_order.py` finds a misplaced decorator.
- `dispatcher.py` polls the jobs' leases and starts the runs. `job_watch.py` has its state for one job.
- `round_choice.py` decides which leases are attempted together, and `isolation.py` which jobs must not run together.
- `backlog.py` keeps the order of the jobs that wait for a thread.
- `each/` adds and removes jobs while the scheduler runs, for `Scheduler.each`. It has a map of its own.
"""
