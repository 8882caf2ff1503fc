"""Deterministic simulation: the library's own code, in a world where everything around it fails.

    make simulate STEPS=1000000 SEED=5000

The seed determines the whole run. A run that violates an invariant prints its seed and a minimal set of faults that
reproduces the violation. Start reading at `world`.

**What runs:** `TokenWorker`, `Candidate`, the terms, the lease renewer, the rules and the record. Only threads, clocks,
process IDs and the store are replaced. A world has four workers, a 1 s lease and 2.5 s slots (iterations). Each process
also campaigns for a second lease, so that renewals are batched. Most polls read only the version. `catalog` lists the
specialised worlds, and each one's module describes what it adds.

**Faults** arrive in bursts and last about as long as a lease:

- A process is paused when it reads its clock, e.g. between a check and a write, or between a read and its swap.
- A process is killed and replaced, forked, stopped, asked to resign, or partitioned from the store.
- Messages are delayed by up to two leases, or 30% of them are lost. Requests arrive twice, or after their sender timed
  out. One response is slow and the following ones are lost. A batch of swaps is only partly applied or acknowledged.
- The store goes down, restarts (which resets its version counter), is flushed, or evicts records.
- Clocks are days apart and drift by up to 1%.
- In one world, the requests of many threads are combined, and their batches fail, land in part or land late.
- In one world, locks give up early. Their process remembers the wait, and a thread opens the lease, perhaps late.
- In one world, jobs never check their term. Only that world gives them time to stop (rule 19).
- In two worlds, locks send claims, which may land late. In one, terms are shorter than a millisecond.
- In one world, memcached is replaced by an old, empty server.
- In some worlds the record is corrupted, and an operator later runs `politics forget`. In one, the store is a file that
  is deleted.

**Invariants**, checked after every step against true time:

- There are never two valid terms, and fencing tokens strictly increase.
- No slot starts twice without `takeover`, unless the record of it was lost.
- A lost record alone never ends a leader's term.
- There is a leader within 7 s of the last fault.
- In one world the job fails on every host for a while. It succeeds within 12 s of its repair and the last fault.

**Not simulated:**

- Two active stores, such as a replica that is promoted while its primary still runs.
- Store adapters, except for memcached's in `proxy`. The store is a model of the contract in `tests/contract`.
- Preemption between arbitrary instructions, and races between threads. Pauses happen only at clock reads and waits.
- Clock drift that changes, or exceeds the assumed bound.
- Wall clock skew beyond the assumed bound when a record is lost together with its leader.
- Cron expressions, peer announcements, a lock's own wait loop, and other lease durations.

**Each rule is also broken on purpose** (see `breakages`), to show that the simulation can detect a defect.
`make simulate` reports how many steps each detection took.
"""
