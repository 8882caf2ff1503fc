"""The memcached store, built on pymemcache.

Start at `register.py`, which serves one server. `sharded.py` combines several, and `url.py` builds either from a URL.
"""

from election.stores.memcached.register import MemcachedRegister
from election.stores.memcached.sharded import ShardedRegister
from election.stores.memcached.url import connect

__all__ = ["MemcachedRegister", "ShardedRegister", "connect"]
