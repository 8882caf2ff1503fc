"""`Member`: what all workers of a group have in common: some settings, how they are given, and the other members."""

import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar, get_args

from election import BadPolicy, Candidate, Register
from election.durations import Duration
from politics.peers.peer import Peer, PeerChange
from politics.settings import heartbeat

if TYPE_CHECKING:
    from politics.peers.membership import Membership

F = TypeVar("F", bound=Callable[..., object])


class Member:
    """A worker that belongs to a group. Its settings are class attributes, which keyword arguments override."""

    group: str = ""
    servers: Sequence[str] | None = None
    store: str | Register | None = None
    lease_ttl: Duration = 10.0
    grace: Duration = 10.0
    announce: bool = True
    _run: Any = None
    _register: Register

    def peers(self) -> tuple[Peer, ...]:
        """Return the group's other members, as they were last heard. These are hints.

        If several machines can reach the store, this asks it, and waits for the answer for a second at most. Empty
        while this worker does not run or announce.
        """
        run = self._run
        if not run or not run.announcer:
            return ()
        run.announcer.refresh()
        peers: tuple[Peer, ...] = run.announcer.peers()
        return peers

    def watch_peers(self, callback: Callable[[PeerChange, Peer], object]) -> Callable[[], None]:
        """Call `callback("joined", peer)` and `callback("left", peer)` as the result of `peers()` changes.

        Call this before or after the worker starts. Current peers are reported as joined, and all peers leave when this
        worker stops. The callback runs on a dedicated thread, one call at a time, and its exceptions are logged.

        Returns:
            A function that cancels the watch.

        Raises:
            TypeError: `callback` is not a regular callable.
            BadPolicy: the worker has `announce=False`, so it discovers no peers.
        """
        from politics.peers.watch import watch  # deferred, because it loads mDNS

        if not callable(callback) or inspect.iscoroutinefunction(callback):
            raise TypeError(f"watch_peers needs a regular function callback(change, peer), not {callback!r}")
        if not self.announce:
            raise BadPolicy("watch_peers needs peer discovery: remove announce=False")
        return watch(lambda: Member.peers(self), callback)  # a subclass may use the name `peers` for something else

    def _make_announcer(self, candidate: Candidate) -> "Membership":
        from politics.peers.membership import Membership  # here, since only announcements need multicast DNS

        return Membership(candidate, self._register, closes=self._register is not self.store)


def with_options_signature(constructor: F) -> F:
    """Let `inspect.signature` and `help` name the options. Some programs look there for what they can pass on."""
    itself, options = inspect.signature(constructor).parameters.values()
    (known,) = get_args(options.annotation)
    named = [inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=None) for name in known.__annotations__]
    vars(constructor)["__signature__"] = inspect.Signature([itself, *named])
    return constructor


def set_options(worker: Member, options: Mapping[str, Any], known: type) -> set[str]:
    """Set the attributes of a worker that its keyword arguments override; return their names.

    Args:
        worker: its attributes are set.
        options: the keyword arguments.
        known: the `TypedDict` that declares them.

    Raises:
        TypeError: there is no such option.
    """
    names = known.__annotations__.keys()
    if unknown := sorted(options.keys() - names):
        raise TypeError(f"there is no option {', '.join(unknown)}: there are {', '.join(names)}")
    given = {name: value for name, value in options.items() if value is not None}
    if given.keys() & {"servers", "store"}:  # each of them says where the leases are, so it replaces both
        worker.servers = worker.store = None
    for name, value in given.items():
        setattr(worker, name, value)
    return set(given)


def check_member(worker: Member) -> None:
    """Refuse a worker without a group, or whose heartbeat cannot work. Raises `BadPolicy`, which says what to set."""
    if not worker.group:
        raise BadPolicy(f"{type(worker).__name__} needs a group: set it on the class or pass group=")
    if worker.announce:
        heartbeat()  # so that a mistake in it is reported here, and not in the middle of the first run
