"""A register replicated across several memcached servers, tolerating the loss of a minority.

Read `cells.py` (the data), then `rules.py` (the protocol), `parallel.py` (the I/O) and `register.py`.
`polls.py` makes it cheap to poll many cells.
"""

from election.stores.quorum.register import QuorumRegister, connect

__all__ = ["QuorumRegister", "connect"]
