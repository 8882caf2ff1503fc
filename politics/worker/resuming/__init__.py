"""`resumable`: a job whose rerun or retry continues after its last finished item.

We own the loop, and it has to be the whole job. The application therefore has no place for a commit, a flush or a
report after it, so nothing can undo or need an item that is on record as done.

- `decorator.py` has `resumable`. Start reading there. `runtime/run/resumable_job.py` checks its job at start-up.
- `loop.py` does the items that `source.py` has read, in the order that `keys.py` defines.
- `tracker.py` has what the worker gives that loop. `attempt.py` is the worker's side, and `writer.py` writes for it.
- `worker/record/progress.py` has the rules and the stored form.
"""
