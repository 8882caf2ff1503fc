"""The manual's promises to a job's owner: did today's run happen once, and on time?

    python -m tests.simulation.ledger STEPS SEED

Real `TokenWorker`s and `Scheduler`s run a rare job on the fake clock. A "day" lasts five minutes, so several routine
events fall between two runs, and some fall on a run. The job writes a ledger: when it began, for which tick, and how it
ended. The judge reads only that ledger, and the test's own list of events and commands. It never sees a record, an
iteration's number or `term.takeover`.

| Module | Job |
|---|---|
| `plans` | turns a seed into a job's settings and a list of steps |
| `hosts` | plays a plan, and returns its story |
| `story` | the ledger, the events and the commands |
| `timeline` | when the job was paused, held up or forgotten |
| `promises` | the runs that the manual promises or allows |
| `excuses` | the manual's exceptions, each with its page |
| `judge` | matches the ledger's runs with the promised ones |
| `report` | shortens a plan that fails, and prints it |

**Not covered:** frozen hosts, partitions, slow links and wrong clocks, which the other simulations have; buckets and
`@jobs.each`; a `Retry` that runs out; and any but the default `lease_ttl`, `catch_up` and `on_overrun`.
"""
