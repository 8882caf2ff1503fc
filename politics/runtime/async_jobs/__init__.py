"""Runs async jobs in an event loop, and ends their tasks with them. Start at `event_loop.py`.

- `awaitable_results.py` hands a job to a loop: our own (`own_loop.py`) or the application's (`application_loop.py`).
- `blocking_waits.py` refuses a wait that would block a job's loop, and `loop_probe.py` notices a blocked one.
- `pool_calls.py` waits for a stopped job's calls in the application's thread pools.
- `run_tasks.py` ends the tasks that a job leaves behind. `task_search.py` finds them, `task_internals.py` reads
  asyncio's private attributes for both, and `deferred_cancellation.py` keeps the wait from being cut short.
"""
