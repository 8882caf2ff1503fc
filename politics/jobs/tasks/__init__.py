"""Tasks: deferred function calls, stored as jobs in a queue. Start reading at `jobs`, then `worker`."""
