"""A model checker for the quorum protocol: exhaustive in small worlds, randomized in large ones.

    .venv/bin/python -m tests.simulation.quorum_model

`make simulate` runs it too. It drives the generators in `election/stores/quorum/rules.py`. A request may be delivered
at any time or never, and its response may be late. The checker tracks what servers really accepted separately from
what processes believe, and verifies the invariants of contributing/proof-quorum.md after every step:

- A ballot in a lineage has one value, and each chosen value was proposed over the previously chosen one. So at most one
  of two swaps on the same version is chosen.
- A version returned by a read or swap was accepted by a majority, and is no older than what was chosen before the call
  started. No server ever accepts a refused swap. A replaced lineage never comes back.
- If at most F servers lose data, the register always exists, and it reaches all servers once the faults stop.
- A lineage marked as first never follows a value that all of its servers still hold.

**Small worlds** have 3 servers and 2 to 4 threads running 2 to 5 operations, and every interleaving is explored, up to
a million states by default. States that differ only in obsolete messages are merged. **Large worlds** have 3 or 5
servers and up to 8 threads in 4 processes that share versions, and run for 2,000 random moves each.

**Each rule is broken on purpose** in `breakages.py`. Random search missed some breakages in 400,000 moves. Three of
those need one data loss and two or three late messages in a specific order, and `test_quorum_rules.py` scripts these
runs. The remaining rules are either not needed for safety, or have no known counterexample.
"""
