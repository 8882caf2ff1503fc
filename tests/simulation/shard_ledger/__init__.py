"""Does `perform` learn of an owner's death, and is every shard served while a stopping worker drains slowly?

    python -m tests.simulation.shard_ledger FIRST_SEED COUNT

Real `ShardWorker`s run on the fake clock while processes are killed, stopped, added and replaced, often in the middle
of a failover. Their hooks are slow, and hooks and jobs sometimes fail. They write a ledger, to which the test adds its
kills. The judge reads only that ledger, and never sees a record.

| Module | Job |
|---|---|
| `hosts` | plays a seed, and returns its ledger |
| `judge` | the ledger's lines, and the promises that they must keep |

**Not covered:** frozen hosts. `unchecked_ledger` has outages of the store, and jobs that ignore `term.lost`.
"""
