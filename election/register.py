"""The port to a store: one cell for each name, which can be read and replaced by compare-and-swap.

All safety is built above this port, once, so that no adapter repeats it. docs/proof.md says what it assumes of a store.
"""

import abc
import contextlib
import hashlib
import re
import warnings
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast

from election._compat import RENAMED
from election.errors import BadPolicy, StoreUnavailable
from election.record import check_name
from election.runtime.lazy_imports import lazy_getattr


@dataclass(frozen=True, slots=True)
class Cell:
    """What a read returned. `version` names the write that left `data` there. Only its adapter knows what is in it."""

    data: bytes
    version: Any


class Swap(NamedTuple):
    """The arguments of one `Register.swap`."""

    name: str
    data: bytes
    expected: Any | None


class Hints(Protocol):
    """What `Register.watch` returns: hints that a cell may have changed.

    A hint only makes somebody look earlier. No decision rests on it, so it may be late, lost, repeated or wrong. For
    this reason it has no data. Otherwise somebody who may notify but not write could send an open record with the true
    version, and a standby would take the lease beside its holder.
    """

    @property
    def live(self) -> bool:
        """Whether hints arrive now, as far as is known. While this is false, only polling finds changes.

        It is false if the stream was lost or has not begun yet. In a forked child use neither this nor `close`.
        """
        ...

    def close(self) -> None:
        """Send no more hints. Returns at once, and may be called twice."""
        ...


def store_identity(kind: str, raw: bytes) -> str:
    """Return the identity of a store that keeps `raw` as its random name.

    If `raw` is not a name that we write, a hash stands for it. Others may write anything into the store, and the
    identity is announced, compared and shown.
    """
    name = raw if re.fullmatch(rb"[0-9a-f]{32}", raw) else hashlib.sha256(raw).hexdigest()[:32].encode()
    return f"{kind}:{name.decode()}"


def lease_names(keys: Iterable[bytes]) -> list[str]:
    """Return the names of the leases that a store keeps as `keys`, sorted, without keys that somebody else wrote."""
    names = list[str]()
    for key in keys:
        with contextlib.suppress(UnicodeDecodeError, BadPolicy):
            names.append(check_name(key.decode()))
    return sorted(names)


class Register(Protocol):
    """A store of small cells with a linearizable compare-and-swap.

    Every method may be called from any thread. Each raises `StoreUnavailable` for anything that the network or the
    store did. The caller of a swap then does not know whether the write has landed, and the write may still land later.
    The caller reads the cell again, and recognizes its own record by `holder` and `seq`.

    Nothing connects before the first call. After a `fork` the child makes connections of its own, and none of the locks
    that other threads of its parent held keeps it waiting. This includes locks on files, which a child inherits with
    the open file: `close_before_fork` in `election/stores/sqlite/forks.py` closes such a file before each fork.

    An adapter subclasses this. It inherits `version`, `versions` and `swap_many`, and may replace them by something
    quicker. It also inherits `generation` and `watch`, and replaces them if the store has generations or sends hints.

    Programs have adapters of their own, so nothing is added here: see `FullRegister`.
    """

    def identity(self) -> str:
        """Return a name for this very store. Two registers return the same name only if they share their cells.

        It tells apart two workers that each use their own `localhost`.
        """
        ...

    def shard(self, name: str) -> "Register":
        """Return the register that keeps `name`: this one, or one of several servers for which it stands."""
        ...

    def read(self, name: str) -> Cell | None:
        """Return the cell `name`, or None if there is none."""
        ...

    def version(self, name: str) -> Any | None:
        """Return the version of the cell `name` without its data, or None if there is none.

        If this is a version that `read` or `swap` has returned, the cell still holds what was read or written then.
        """
        cell = self.read(name)
        return cell.version if cell else None

    def versions(self, names: Sequence[str]) -> list[Any | None]:
        """Return for each name what `version` returns. Raises if the store does not answer for one of them."""
        return [self.version(name) for name in names]

    def swap(self, name: str, data: bytes, expected: Any | None) -> Any | None:
        """Write `data` if the cell still has the version `expected` (None: if there is no cell).

        Returns the new version, or None if `data` was not written and never will be. Conclude no more from None.
        Another write was first, or is still under way (in a quorum), or `expected` can no longer be compared. So the
        cell may be unchanged. After `StoreUnavailable` the write may have landed, and may still land later.
        """
        ...

    def swap_many(self, swaps: Sequence[Swap]) -> list[Any | StoreUnavailable | None]:
        """Do each swap in turn. Return for each what `swap` would have returned or raised.

        This is not a transaction: each swap succeeds or fails by itself. If an answer is missing, the answers before it
        count. That swap and all later ones on the same server are unknown, as after `StoreUnavailable`. Neither an
        adapter nor a caller sends an unknown swap again by itself.
        """
        answers: list[Any | StoreUnavailable | None] = []
        for swap in swaps:
            try:
                answers.append(self.swap(*swap))
            except StoreUnavailable as exc:
                # The others would wait as long for the same silence.
                return answers + [exc] * (len(swaps) - len(answers))
        return answers

    def generation(self, version: Any) -> str:
        """Return the name of the store's generation in which `version` was read or written. This does no I/O.

        A store may come back with an old state: from a backup, as a promoted replica, as a copied file. It then begins
        another generation, and `swap` refuses the versions of earlier ones. A store that never brings back an old state
        has no generations, and this returns "".
        """
        return ""

    def watch(self, name: str, news: Callable[[], object]) -> Hints | None:
        """Have `news` called when the cell `name` may have changed. Return None if the store sends no hints.

        `news` is called in a thread of the register, and must return at once. It may be called for no reason. It is
        also called when the stream of hints is lost or is back, since you then have to poll more or less often. `watch`
        itself returns at once and raises nothing. It connects in the background, again after each failure.

        One connection and one thread serve all names. (A call that waits for a change would need a thread for each
        name, and nothing could end it.) If you wait for very many cells, ask for their `versions` once a second
        instead, as a `Scheduler` does. With hints, each renewal by another process would cost you a request.
        """
        return None

    def remembers(self, seconds: float) -> bool:
        """Return whether it is certain that no cell written in the last `seconds` has been lost.

        If the store has generations, the present one must also have begun before that time.
        """
        ...

    def names(self) -> Iterable[str] | None:
        """Return the names that have a cell, or None if the store cannot list them.

        If the store may lose cells, some that were lost may be among them.
        """
        ...

    def close(self) -> None:
        """Close connections and files. A later call opens them again."""
        ...


class FullRegister(Register, Protocol):
    """A register with the methods that came later. Our adapters subclass this, and `with_default_methods` adds them
    to others."""

    def read_many(self, names: Sequence[str]) -> list[Cell | None]:
        """Return for each name what `read` returns. Raises if the store does not answer for one of them."""
        return [self.read(name) for name in names]

    def remove(self, cells: Sequence[tuple[str, Any]]) -> int | None:
        """Remove each of these cells that still has this version, and return how many are gone.

        Return None, and do nothing, if cells that nobody writes go by themselves, as in memcached. After
        `StoreUnavailable` some may be gone, and others may still go.
        """
        return None


def with_default_methods(register: Register) -> FullRegister:
    """Return `register` with all methods that it lacks. A class that does not inherit those of `Register` is warned."""
    kind, younger = type(register), ("version", "versions", "swap_many", "generation", "watch")
    if not all(hasattr(register, name) for name in younger):
        warnings.warn(f"{kind.__name__} has to subclass election.Register", DeprecationWarning, stacklevel=3)
    for name in (*younger, "read_many", "remove"):
        if not hasattr(register, name):
            setattr(kind, name, getattr(FullRegister, name))
    return cast(FullRegister, register)


class BatchRegister(FullRegister):
    """The base of an adapter that asks for many cells at once. It writes `versions_batch` and `swap_batch`."""

    batch_size = 256
    """How many cells it asks for at once. Their answers fit into a socket's buffer, so neither side waits to send."""

    @abc.abstractmethod
    def versions_batch(self, names: Sequence[str]) -> list[Any | None]:
        """Return for each of at most `batch_size` names what `version` returns."""

    @abc.abstractmethod
    def swap_batch(self, swaps: Sequence[Swap], answers: list[Any | None]) -> None:
        """Do at most `batch_size` swaps, and append to `answers` what `swap` would have returned for each.

        It may do only the first of them, and is then called again for the others. If it is unknown whether a swap has
        landed, its answer is a `StoreUnavailable`.

        Raises:
            StoreUnavailable: all swaps that have no answer yet are unknown.
        """

    def shard(self, name: str) -> "BatchRegister":
        """Return itself."""
        return self

    def read_batch(self, names: Sequence[str]) -> list[Cell | None]:
        """Return for each of at most `batch_size` names what `read` returns."""
        return [self.read(name) for name in names]

    def read_many(self, names: Sequence[str]) -> list[Cell | None]:
        """Return for each name what `read` returns. It raises if the store does not answer for one of them."""
        found: list[Cell | None] = []
        for begin in range(0, len(names), self.batch_size):
            found += self.read_batch(names[begin : begin + self.batch_size])
        return found

    def remove_batch(self, cells: Sequence[tuple[str, Any]]) -> int | None:
        """Do what `remove` does, for at most `batch_size` cells, or none."""
        return None

    def remove(self, cells: Sequence[tuple[str, Any]]) -> int | None:
        """Remove each cell that is unchanged, and return how many are gone; None if they go by themselves."""
        gone = 0
        for begin in range(0, max(1, len(cells)), self.batch_size):
            some = self.remove_batch(cells[begin : begin + self.batch_size])
            if some is None:
                return None
            gone += some
        return gone

    def version(self, name: str) -> Any | None:
        """Return what `versions` returns for this one name."""
        return self.versions([name])[0]

    def versions(self, names: Sequence[str]) -> list[Any | None]:
        """Return for each name what `version` returns. It raises if the store does not answer for one of them."""
        found: list[Any | None] = []
        for begin in range(0, len(names), self.batch_size):
            found += self.versions_batch(names[begin : begin + self.batch_size])
        return found

    def swap(self, name: str, data: bytes, expected: Any | None) -> Any | None:
        """Do what `swap_many` does, with this one swap."""
        (answer,) = self.swap_many([Swap(name, data, expected)])
        if isinstance(answer, StoreUnavailable):
            raise answer
        return answer

    def swap_many(self, swaps: Sequence[Swap]) -> list[Any | StoreUnavailable | None]:
        """Do each swap, and return what `swap` would have returned or raised for each."""
        answers: list[Any | StoreUnavailable | None] = []
        while len(answers) < len(swaps):
            try:
                self.swap_batch(swaps[len(answers) : len(answers) + self.batch_size], answers)
            except StoreUnavailable as exc:
                return answers + [exc] * (len(swaps) - len(answers))
        return answers


if TYPE_CHECKING:

    def open_register(url: str) -> Register: ...
else:
    __getattr__ = lazy_getattr(__name__, renamed=RENAMED[__name__])
