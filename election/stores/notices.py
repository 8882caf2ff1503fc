"""What a process says, once, when something in it falls back to the default SQLite file."""

import os
import shlex
from dataclasses import dataclass, replace

from election.register import Register
from election.runtime.loggers import guarded_logger
from election.stores.descriptions import address_of, is_network_store

log = guarded_logger("election")


@dataclass(frozen=True, slots=True)
class Notices:
    """What the notices depend on. An isolated run gets a copy from its worker, and returns it.

    Attributes:
        worker_store: the URL of a worker's network store, without its password; empty if there is none.
        has_noted_default: whether the notice about the default store was logged.
        has_warned_of_lock: whether the warning about a local lock was logged.
    """

    worker_store: str = ""
    has_noted_default: bool = False
    has_warned_of_lock: bool = False


current = Notices()


def merge(other: Notices) -> None:
    """Add what another process of the same worker knows."""
    global current
    current = Notices(
        current.worker_store or other.worker_store,
        current.has_noted_default or other.has_noted_default,
        current.has_warned_of_lock or other.has_warned_of_lock,
    )


def remember_worker_store(register: Register) -> None:
    """Note the store of a worker in this process, so that a lock that does not share it can say so."""
    global current
    if is_network_store(register):
        current = replace(current, worker_store=address_of(register))


def explain_default_store() -> str:
    """Return why the default store is in use, pointing out a variable that is set but empty."""
    return "$POLITICS_STORE is empty" if "POLITICS_STORE" in os.environ else "no store is configured"


def default_store_notice() -> str:
    """Return the notice about the default store, for the log and for commands."""
    reason = explain_default_store()
    return f"{reason}: using a local file, for this user on this host only. Set $POLITICS_STORE to share a store"


def log_default_store() -> None:
    """Log the notice about the default store, unless that was done before."""
    if not current.has_noted_default:
        merge(Notices(has_noted_default=True))
        log.warning("%s", default_store_notice())


def log_local_lock(name: str, default_url: str) -> None:
    """Log that a lock uses the default file. Only the first lock is named, because a program may use very many."""
    if not current.worker_store:
        log_default_store()
    elif not current.has_warned_of_lock:
        merge(Notices(has_warned_of_lock=True))
        log.warning(
            "the lock %r uses %s, so it does not exclude other hosts, although this process's worker uses %s. "
            "Set $POLITICS_STORE, which applies to both, or pass store= to the lock",
            name,
            shlex.quote(default_url),  # users paste it, and the macOS path contains a space
            current.worker_store,
        )
