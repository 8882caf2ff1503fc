"""Sharding: numbered partitions of the work, each with one owner, balanced across the members of a group.

Start reading at `shard_worker`. `life_cycle` holds the leases, and `balance` has the pure rebalancing rules.
"""
