"""Finds and ends the processes that must not outlive a job or its lease.

- `child_processes.py` decides which children end with a job. It finds them through `process_tree.py` and `pools.py`.
- `watchdog.py` is the *watchdog*, a process that kills a command or an isolated run before its lease ends.
  `deadline_guard.py` starts it.
"""
