"""Distributed locks, semaphores and read-write locks, built on leases.

Start reading at `lock.py`. Each acquisition (`waiting.py`) polls one candidate per lease until any of them wins.
"""

from election.locks.lock import Lock, ReadWriteLock, Semaphore, exclusive

__all__ = ["Lock", "ReadWriteLock", "Semaphore", "exclusive"]
