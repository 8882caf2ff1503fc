"""Stops a running job, whatever the reason. Start at `sequence.py`, which has the reasons and the one rule.

- `watched_call.py` notices a time limit, a cancel or a handover, and takes the rule's steps. `expiry.py` notices that
  the lease has expired. Each runs on a thread of `overseer.py`. `time_limits.py` has what a worker says about the call.
- `loop_checks.py` interrupts the job at one of the places that `checkpoints.py` finds, or in `lock_waits.py`.
- `rollbacks.py` runs the rollbacks that `clauses.py` finds, with the help of `rollback_calls.py`. If a clause is for
  another error, `rollback_conditions.py` finds what each one depends on, and `rollback_gate.py` lets it run or not.
- `leftover_work.py` waits for its pools and threads, and `hard_exit.py` ends the process if need be.
- `pauses.py` keeps a job from starving its renewer. Like `loop_checks.py`, it traces through `line_events.py`.
- `releases_at_exit.py` releases the lease of a job that has outlasted a shutdown. If the lease has to expire instead,
  `shutdown_mark.py` keeps the job from counting as a crash.
"""
