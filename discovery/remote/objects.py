"""The objects that this process serves: their addresses, and which of their methods others can call."""

import secrets
import threading
from collections.abc import Callable
from functools import partial, partialmethod, singledispatchmethod
from types import MethodType
from typing import Any, TypeVar

from discovery.addresses import local_interfaces
from discovery.errors import NoSuchMethod, NoSuchObject
from discovery.remote.address import Address
from discovery.remote.proxy import TRUTH
from election.runtime.forks import call_after_fork

__all__ = ["ObjectTable", "address_of", "by_reference", "found_at", "goes_by_reference", "method", "readable"]

T = TypeVar("T")

# The objects of all servers of this process. So a reference that comes back becomes the object itself, whichever server
# receives it. The host is not in these keys: a machine may have several addresses, and gets others.
_places: dict[object, tuple["ObjectTable", str]] = {}
_objects: dict[tuple[str, int], tuple["ObjectTable", Any]] = {}


def address_of(target: Any, near: str = "") -> Address | None:
    """Return the address of an object now; None if it is not served. `near` is explained at `ObjectTable`."""
    table, object_id = _places.get(_key(target), (None, ""))
    return None if table is None else table.address(object_id, near)


def found_at(address: Address) -> Any:
    """Return the object with that address if this process serves it; otherwise None."""
    table, target = _objects.get((address.object_id, address.port), (None, None))
    return target if table is not None and table.is_called(address.host) else None


def _key(target: Any) -> object:
    """Return what tells an object from others. Python makes a bound method anew whenever you write `self.heard`."""
    return (id(target.__self__), id(target.__func__)) if type(target) is MethodType else id(target)


class ObjectTable:
    """The objects of one server, by id. You can use it from any thread.

    Args:
        keep: seconds for which a lent object is kept after its last use.
        clock: returns the seconds since some fixed moment.
        host: returns the host to give out now. Its argument `near` is the address of this machine on the connection to
            the other side, or "" if that is not known.
    """

    def __init__(self, *, keep: float, clock: Callable[[], float], host: Callable[[str], str]) -> None:
        self._keep, self._clock, self._host = keep, clock, host
        self._told = set[str]()  # all hosts that were given out
        self._lock = threading.RLock()
        self._objects: dict[str, Any] = {}
        self._lent: dict[str, float] = {}  # until when each lent object is kept
        self._barred: dict[str, Exception] = {}  # the error for calls to each barred id
        self._next_look = 0.0
        self.port = 0

    def address(self, object_id: str, near: str = "") -> Address:
        """Return the address that an id has now."""
        host = self._host(near)
        self._told.add(host)
        return Address(object_id, host, self.port)

    def is_called(self, host: str) -> bool:
        """Return whether that host is this machine, as far as others may know it."""
        return host in self._told or host in {str(each.ip) for each in local_interfaces()}

    def add(self, target: Any, object_id: str | None = None) -> Address:
        """Serve an object, by default under an id that nobody can guess.

        Raises:
            ValueError: the id is in use, or cannot be part of an address.
        """
        if object_id is not None:
            Address.parse(str(Address(object_id, "host", self.port)))
        with self._lock:
            if object_id in self._objects:
                raise ValueError(f"port {self.port} already serves something as {object_id!r}")
            object_id = self._put(target, object_id or secrets.token_urlsafe(16))
        return self.address(object_id)

    def lend(self, target: Any, keep: float = 0.0, near: str = "") -> Address:
        """Serve an object until it has not been used for a while, see `Server.lend`."""
        with self._lock:
            table, object_id = _places.get(_key(target), (self, ""))
            if not object_id:
                object_id = self._put(target, secrets.token_urlsafe(16))
                self._lent[object_id] = 0.0
            self._used(object_id, keep)
        return table.address(object_id, near)

    def alias(self, target: Any) -> Address:
        """Return one more address for an object. It is never sent as the reference to the object."""
        address = self.address(secrets.token_urlsafe(16))
        with self._lock:
            self._objects[address.object_id] = target
        return address

    def bar(self, object_id: str, error: Exception | None) -> None:
        """Refuse calls to an id with this error; None: refuse them no longer."""
        with self._lock:
            if error is None:
                self._barred.pop(object_id, None)
            else:
                self._barred[object_id] = error

    def find(self, object_id: Any) -> Any:
        """Return the object with that id. This counts as a use of it.

        Raises:
            NoSuchObject: there is none, or no longer.
            Exception: the error with which the id is barred.
        """
        with self._lock:
            if object_id in self._barred:
                raise self._barred[object_id].with_traceback(None)
            if object_id in self._lent:
                if self._lent[object_id] <= self._clock():
                    self._remove(object_id)
                self._used(object_id, 0.0)
            if object_id not in self._objects:
                raise NoSuchObject(
                    f"nothing is served as {object_id!r} here, or no longer: a service may be withdrawn, a loan over, "
                    "and an instance forgotten that nobody used for long"
                )
            return self._objects[object_id]

    def remove(self, target: Any) -> None:
        """Stop serving an object, under all of its ids."""
        with self._lock:
            for object_id in [known for known, served in self._objects.items() if _key(served) == _key(target)]:
                self._remove(object_id)

    def remove_address(self, address: Address) -> None:
        """Undo one `add`. An object that was added several times stays served under its other ids."""
        with self._lock:
            if (target := self._objects.get(address.object_id)) is None:
                return
            self._remove(address.object_id)
            ids = [known for known, served in self._objects.items() if _key(served) == _key(target)]
            added = [known for known in ids if known not in self._lent and (known, self.port) in _objects]
            if added:
                _places.setdefault(_key(target), (self, added[-1]))
            else:
                self.remove(target)

    def remove_alias(self, address: Address) -> None:
        """Refuse an address from now on."""
        with self._lock:
            if address.object_id in self._objects:
                self._remove(address.object_id)

    def clear(self) -> None:
        """Stop serving all objects."""
        with self._lock:
            for object_id in list(self._objects):
                self._remove(object_id)

    def let_go(self) -> None:
        """Stop serving the lent objects that have not been used for a while. You can call this often: it is cheap."""
        now = self._clock()
        with self._lock:
            if now >= self._next_look:
                self._next_look = now + self._keep
                for object_id in [lent for lent, until in self._lent.items() if until <= now]:
                    self._remove(object_id)

    def __len__(self) -> int:
        return len(self._objects)

    def _put(self, target: Any, object_id: str) -> str:
        self._objects[object_id] = target
        _places[_key(target)] = self, object_id
        _objects[object_id, self.port] = self, target
        return object_id

    def _remove(self, object_id: str) -> None:
        target = self._objects.pop(object_id)
        self._barred.pop(object_id, None)
        self._lent.pop(object_id, None)
        _objects.pop((object_id, self.port), None)
        if _places.get(_key(target)) == (self, object_id):
            del _places[_key(target)]

    def _used(self, object_id: str, keep: float) -> None:
        if object_id in self._lent:
            until = self._clock() + max(keep, self._keep)
            self._lent[object_id] = max(self._lent[object_id], until)


def by_reference(cls: type[T]) -> type[T]:
    """Mark a class, so that its instances, and those of its subclasses, travel by reference.

    An instance is lent when it is sent, see `Server.lend`.
    """
    cls._by_reference = True  # type: ignore[attr-defined]
    return cls


def readable(*names: str) -> Callable[[type[T]], type[T]]:
    """Let other processes read attributes of a class's instances: `@readable("admin")`. They write `user.admin()`.

    Raises:
        ValueError: a name is not public.
    """
    if private := [name for name in names if name.startswith("_")]:
        raise ValueError(f"only public attributes can be read from afar, not {private[0]!r}")

    def mark(cls: type[T]) -> type[T]:
        cls._readable = getattr(cls, "_readable", frozenset()) | {*names}  # type: ignore[attr-defined]
        return cls

    return mark


def goes_by_reference(value: Any) -> bool:
    """Return whether a value is served, or its class is marked by `by_reference`."""
    return _key(value) in _places or getattr(type(value), "_by_reference", False)


def method(target: Any, name: str) -> Callable[..., Any]:
    """Return the public method of that name. Only classes are searched, so this runs no code of the object.

    For a class without a method `new`, that is the name of its constructor. For an attribute that is `readable`, the
    method returns its value. For what can be called, such as a function, `__call__` is the thing itself.

    Raises:
        NoSuchMethod: there is none.
    """
    if name == "__call__" and callable(target):
        return target  # type: ignore[no-any-return]
    kind = target if isinstance(target, type) else type(target)
    if name == TRUTH:
        return partial(_is_true, target)
    if kind is not target and name in getattr(kind, "_readable", ()):
        return partial(getattr, target, name)
    hint = ", and no attribute that is @readable"
    if not name.startswith("_"):
        found = None
        for cls in kind.__mro__:
            if name in cls.__dict__:
                found = cls.__dict__[name]
                break
        of_class = isinstance(found, (classmethod, staticmethod))
        of_instance = callable(found) or isinstance(found, partialmethod | singledispatchmethod)
        if of_class or (of_instance and not isinstance(found, type) and kind is not target):
            return getattr(target, name)  # type: ignore[no-any-return]
        if name == "new" and found is None and kind is target:
            return target
        if of_instance and not isinstance(found, type):  # and `target` is the class
            hint = ": it belongs to the instances, so make one first, with new(...)"
    raise NoSuchMethod(f"{kind.__qualname__} has no public method {name!r}{hint}")


def _is_true(target: Any, name: str) -> bool:
    """Return whether a readable attribute is true, and True for a method; see `RemoteMethod`."""
    found = method(target, name)
    return bool(found()) if name in getattr(type(target), "_readable", ()) else True


def _forget() -> None:
    _places.clear()
    _objects.clear()


call_after_fork(_forget)  # a forked child serves none of its parent's objects
