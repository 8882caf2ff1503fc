"""The manual's promises to a feed's owner: was every item processed, and no item more often than it had to be?

    python -m tests.simulation.feed_ledger FIRST_SEED COUNT

Each process runs the script of `docs/feeds.md`, with the real `feed()` and `items()`, on the fake clock. Several
routine events follow each other. When the feed has finished, the owner repairs the bad items and runs
`politics feeds retry`. The work writes a ledger, and the judge reads only that and the test's own list of events.

| Module | Job |
|---|---|
| `story` | turns a seed into a plan; holds the ledger and the events |
| `sources` | each source that cannot skip items |
| `processes` | signals, kills and connections on the fake clock |
| `hosts` | plays a plan, and returns its story |
| `judge` | finds the promises that a story breaks |

**Not covered:** frozen hosts, partitions, items fast enough to be fetched in batches, and more items than a feeder
reads ahead.
"""
