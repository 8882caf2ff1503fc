"""`Scheduler.each`: one job for each row that the application's *source* returns. Such a job is an *entry*.

Every process calls the source itself, and the store holds no schedule, only each entry's next tick. An edit passes
through these files in order:

1. `source.py` calls the source on a thread, and keeps its last good answer.
2. `rows.py` turns that answer into entries, and `values.py` parses one schedule. It also has the public `next_ticks`.
3. `entry_set.py` compares the answer with the previous one. Start reading there.
4. `dispatcher.py` adds and removes the jobs of the scheduler's polling thread.
5. `versions.py` decides whether this process's schedule or the record's is in force, when processes see an edit at
   different times. `entry_watch.py` applies that to one entry's lease.
6. `removal.py` retires the record of an entry that the source no longer returns.

From there on, an entry is an ordinary job. Two files are in `politics/worker/cron`: `each.py` has the names and records
that commands need too, and `timeline.py` the ticks of an edited schedule.
"""
