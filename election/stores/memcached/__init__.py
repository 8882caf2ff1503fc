"""The memcached store, built on pymemcache. Start at `register.py`."""

from election.stores.memcached.register import MemcachedRegister, ShardedRegister, connect

__all__ = ["MemcachedRegister", "ShardedRegister", "connect"]
