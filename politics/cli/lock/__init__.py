"""`politics lock`: run a command under a distributed lock. Start at `command.py`, which has the options and the steps.

`waiting.py` takes the lock, and `records.py` and `history.py` record how the command ended. `cli/child` runs the
command, and `ops/lock_records.py` has the pure rules for `--once-per` and `--hold`.
"""
