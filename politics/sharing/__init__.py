"""Work distribution: the leader assigns numbered items to every process in its group until all items are done.

This is an add-on, for `StaticQueueWorker` and feeds. `ShardWorker` is in `politics.sharding`, and needs no leader.

An item is a bucket of a `StaticQueueWorker` or an entry read by a `feed`. The leader runs a *coordinator*. Every worker
runs a *consumer*, which renews a *session* with the coordinator. The lease record holds the coordinator's address, so
no multicast is needed. Start reading at `static_queue`, then `life_cycle`, `coordinator` and `consumer`.

**No two consumers ever hold the same item.** These rules guarantee it; the module in brackets implements each one.

1. A consumer stops trusting its session before the coordinator expires it (`item_term`).
2. A coordinator extends a session only if its lease is still valid after the request arrived (`coordinator`).
3. A coordinator responds only after recording what it has assigned and what is done (`coordinator`).
4. Items assigned by a previous leader are *in doubt*. Their consumers can claim them. Unclaimed items are reassigned
   once all sessions with the previous leader have expired (`assignment_table`). If the record may have been lost,
   every item not known to be done is in doubt (`agenda`).
5. The leader's own items expire with its lease, so they are free for the next leader (`assignment_table`).
6. A session outlives its connection, unless the consumer itself closed the connection (`coordinator`).
7. Requests from an earlier session and claims from an earlier round are ignored (`coordinator`).
8. If a round ends unfinished, the next one assigns nothing for a session timeout. The record carries that duty from
   leader to leader (`agenda`).

When a leader assigns an item, no other consumer holds it, because one of these cases applies:

- It was never assigned. Otherwise the record would show it (3), since an election replaces exactly the record it read.
  Earlier rounds have finished it, or their sessions have expired (8).
- Its consumer has returned it, has left (6), or no longer trusts its session (1).
- It was free when this leader was elected. Only the previous leader could hold it, and that lease has ended (5).
- It was in doubt and unclaimed. The previous leader extended no session after its lease ended (2), and this leader has
  waited for a full session timeout (4).

Delayed messages do not affect any of these cases (7).

When a consumer claims an item, either this leader assigned it to that consumer, or the item is in doubt and this leader
has not assigned it at all. In the second case the consumer still trusted its previous session when it sent the claim,
after the election. So the previous leader had not reassigned the item (1), and no other consumer can claim it.

This needs one assumption more than leases do: a clean connection close comes from the process at the other end.
TCP guarantees that, but a proxy may close a connection itself. Behind such a proxy, only the fencing token
protects the job's writes.
"""
