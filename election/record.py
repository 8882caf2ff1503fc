"""What is written into a store's cell: versioned JSON of at most 1 KB. Pure.

**The format.** A record begins with the number of its format, `{"v":1,`. A program that finds a larger number reads
nothing else of the record and does not replace it. It says that a newer version has written the record. So raise the
number only if programs of today would misread the fields, or the metadata and orders of `politics`. If a newer version
keeps its cells elsewhere in the store, it has to leave a record with a larger number in each old cell, so that programs
of today do not use that. Nothing else needs a new number. Metadata that a reader does not understand counts as missing.

**A new field** is kept by programs that do not know it: if they lead next, they write it as they found it. So a field
that describes the holder must also name the holder's fence. Ignore it in a record with another fence.

**No single write stops a group for ever.** If a record can be read, the next holder can write one that can be read too.
So a candidate never writes a fence above `MAX_NUMBER`: it raises `BadRecord`. Fields that are only for people are
cleaned, not refused. A cell that cannot be read is an error that names the cell, and never counts as a free lease.
"""

from __future__ import annotations

import contextlib
import enum
import hashlib
import json
import math
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from election.errors import BadPolicy, BadRecord

FORMAT = 1
MAX_RECORD_BYTES = 1024
MAX_CELL_BYTES = 60_000
"""The most bytes that every store can keep in a cell: MySQL has 65,535. Others than leases may need them."""
MAX_NAME_BYTES = 80
MAX_TTL = 3600
YEAR = 366 * 24 * 3600 * 1000
MAX_HOST_LENGTH = 64
MAX_GENERATION_LENGTH = 64
MAX_DEPTH = 32
REMEDY = "; `politics forget` replaces it"
MAX_NUMBER = 2**53 - 1
"""The largest number in a record: every JSON library reads it exactly, and no clock in milliseconds comes near it."""
PAUSED = "paused"
"""The order that `politics pause` writes. Candidates remember it, and restore it if the store loses the record."""
RETIRED = "retired"
"""The order that `politics forget` writes for a removed job. Its value is the fence of the job's last election."""


class State(enum.StrEnum):
    """Whether somebody holds the lease."""

    HELD = "held"
    """`holder` leads, or led until it stopped renewing the lease."""
    OPEN = "open"
    """The holder resigned. The lease is free at once."""
    VACANT = "vacant"
    """The cell was found empty. A leader whose record was lost writes it again. All others wait for a whole lease."""


LONGEST_STATE = max(map(len, State))


@dataclass(frozen=True, slots=True)
class Record:
    """One write to a cell. `holder`, `fence` and `seq` together are its `key`, which names this very write."""

    fence: int
    """Grows with each leader."""
    holder: str
    """The random id of the candidate that wrote it."""
    seq: int
    """Grows with each write of this holder."""
    ttl_ms: int
    """The length of the lease in milliseconds."""
    state: State
    host: str = ""
    """`host`, `pid` and `at_ms`, the writer's wall clock, are for people. No rule of the election reads them. (The
    SQLite store compares `at_ms` with the file's age, in open records of version 0.1.0.)"""
    pid: int = 0
    at_ms: int = 0
    asked: bool = False
    """Whether somebody asked the holder to hand over."""
    forgotten: bool = False
    """Whether this vacant record replaced one that nobody could read. The holder of that one may still lead."""
    note: Mapping[str, Any] = field(default_factory=dict)
    """The holder's metadata. `election` stores it and never reads it; `politics` keeps the slot or the tick there."""
    orders: Mapping[str, Any] = field(default_factory=dict)
    """What operators have ordered. Each holder carries it on, as long as there is room."""
    unknown: Mapping[str, Any] = field(default_factory=dict)
    """Fields that a later version has added. Each holder carries them on, as long as there is room."""
    store: str = ""
    """The store's generation in which the record was written, that is the one of the version that it replaced
    (`Register.generation`). It is "" if the store has no generations, or if the cell was empty."""
    foreign: bool = False
    """Whether the store has brought it back from another generation. This is never written: see `found_in`."""

    def found_in(self, generation: str) -> Record:
        """Return this record if it was written in that `generation` of the store, and otherwise a vacant one.

        If it is of another generation, the store has brought it back, and somebody else may have led since then. So it
        counts as vacant and `forgotten`, and others wait for a whole lease (rule 12). The same is true of an open
        record without a generation, if the store has generations: an earlier version of this library wrote it, and
        nobody knows when. Other records without a generation stay as they are, since they never free a lease at once.
        """
        native = self.store == generation or (not self.store and self.state is not State.OPEN)
        return self if native else replace(self, state=State.VACANT, forgotten=True, foreign=True)

    @property
    def key(self) -> tuple[str, int, int]:
        """The name of this write. It changes with each write of a holder, and only then."""
        return self.holder, self.fence, self.seq

    @property
    def ttl(self) -> float:
        """The length of the lease in seconds."""
        return self.ttl_ms / 1000

    def __str__(self) -> str:
        """Return who and where, for logs: `host:pid (fence 7)`."""
        return f"{self.host}:{self.pid} (fence {self.fence})"

    def encode(self) -> bytes:
        """Return the bytes for the cell.

        Raises:
            BadPolicy: the note is not JSON, or makes the record longer than `MAX_RECORD_BYTES`; or `store` is too long.
        """
        return self.rewriter()(self.seq, self.at_ms, self.note)

    def rewriter(self) -> Rewriter:
        """Return a function that encodes this record, each time with another `seq`, `at_ms` and `note`.

        A holder writes the same record again and again, so the rest is encoded only once.

        Raises:
            BadPolicy: an unknown field is not JSON, or the name of the store's generation could not be read again.
        """
        if not _is_generation(self.store):
            raise BadPolicy(
                f"a store's generation has {MAX_GENERATION_LENGTH} printable ASCII characters at most: {self.store!r}"
            )
        # Numbers and words, so a third of the time of an encoder is enough.
        fixed = f'{{"v":{FORMAT},"fence":{self.fence},"holder":{_ENCODE(self.holder)},"ttl_ms":{self.ttl_ms}'
        fixed += f',"state":"{self.state}","host":{_ENCODE(self.host)},"pid":{self.pid}'
        if self.forgotten:
            fixed += ',"forgotten":true'
        if self.store:
            fixed += f',"store":{_ENCODE(self.store)}'
        # In the order in which they are tried: with all fields, without the unknown ones, and without the orders too.
        # Add a new field to the first only: then every note that fits today still fits.
        ordered = f'{fixed},"orders":{_encode(self.orders, "an order")}' if self.orders else fixed
        unknown = f",{_encode(self.unknown, 'an unknown field')[1:-1]}" if self.unknown else ""
        heads = dict.fromkeys((ordered + unknown, ordered, fixed))
        # `asked` is always written, and `true` is shorter than `false`. So every record has room for the request.
        asked = "true" if self.asked else "false"
        # If a record fits in one state, it must fit in every other.
        room = MAX_RECORD_BYTES - LONGEST_STATE + len(self.state)

        def rewrite(seq: int, at_ms: int, note: Mapping[str, Any]) -> bytes:
            text = _encode(note, "the note")
            if _is_deep(text, note, MAX_DEPTH - 1):
                raise BadPolicy(f"the note is nested more than {MAX_DEPTH - 1} deep")
            data = b""
            for head in heads:
                data = f'{head},"seq":{seq},"at_ms":{at_ms},"asked":{asked},"note":{text}}}'.encode()
                if len(data) <= room:
                    return data
            size = len(data) + MAX_RECORD_BYTES - room
            raise BadPolicy(f"the record would have {size} bytes, {MAX_RECORD_BYTES} at most: shorten the note")

        return rewrite


def merge_orders(record: Record, found: Record) -> Record:
    """Return the holder's `record` with the orders to write over the record that was `found` in the cell.

    If the holder wrote the found record, operators may have changed or removed orders in it, so its orders replace the
    known ones. If somebody else posted it as a vacancy, it has only the orders given since then, so they are added.
    """
    own = found.holder == record.holder
    return replace(record, orders=found.orders if own else {**record.orders, **found.orders})


def orders_to_restore(known: Mapping[str, Any], found: Record | None) -> Mapping[str, Any]:
    """Return the orders to restore after a loss, given those `known` so far and the record that was just `found`.

    Only a pause is restored: a stale trigger could run a job twice. A vacant record may have lost the pause, so it
    cancels one only explicitly, with a false value.
    """
    if found is None or (found.state is State.VACANT and PAUSED not in found.orders):
        return known
    return {PAUSED: paused} if (paused := found.orders.get(PAUSED)) else {}


def is_retired(record: Record) -> bool:
    """Return whether an operator has retired this group, and no leader has been elected since."""
    return record.orders.get(RETIRED) == record.fence


Rewriter = Callable[[int, int, Mapping[str, Any]], bytes]
"""Takes `seq`, `at_ms` and `note`, and returns the bytes of a record. Raises `BadPolicy` if the note does not fit."""


def _is_deep(text: str, value: object, levels: int) -> bool:
    """Return whether `value`, which is `text` in JSON, is nested more than `levels` deep.

    Python's JSON recurses. A program that reads a deep value could fail to write it again, if its own stack is deep.
    """
    return text.count("[") + text.count("{") > levels and _deeper(value, levels)


def _deeper(value: object, levels: int) -> bool:
    if isinstance(value, Mapping):
        value = value.values()
    elif not isinstance(value, list | tuple):
        return False
    return levels == 0 or any(_deeper(inner, levels - 1) for inner in value)


def _is_generation(text: str) -> bool:
    return len(text) <= MAX_GENERATION_LENGTH and text.isascii() and text.isprintable()


def _finite(text: str) -> float:
    number = float(text)
    if math.isinf(number):
        raise ValueError(f"{text} is too large")
    return number


def _refuse(text: str) -> None:
    raise ValueError(f"{text} is not JSON")


_DECODE = json.JSONDecoder(parse_float=_finite, parse_constant=_refuse).decode
_ENCODE = json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode


def _encode(value: Mapping[str, Any], what: str) -> str:
    try:
        return _ENCODE(value if type(value) is dict else dict(value)) if value != {} else "{}"
    except (TypeError, ValueError, RecursionError) as exc:
        raise BadPolicy(f"{what} cannot be written as JSON: {exc}") from exc


_BEGINNING = re.compile(rb'\{"v":([1-9][0-9]{0,8})[,}]')


def reject_newer_format(name: str, data: bytes) -> None:
    """Raise `BadRecord` if a newer version of this library has written what is in the cell `name`."""
    found = _BEGINNING.match(data)
    if found and int(found[1]) > FORMAT:
        raise BadRecord(
            f"the lease in the cell {name!r} has the format {int(found[1])}, and this program knows {FORMAT}: a newer "
            "version of politics has written it, so upgrade this one"
        )


_FIELD_TYPES: dict[str, type] = {
    "fence": int, "holder": str, "seq": int, "ttl_ms": int, "state": str,
    "host": str, "pid": int, "at_ms": int, "note": dict, "asked": bool,
    "forgotten": bool, "orders": dict, "store": str,
}  # fmt: skip
_STATES = {str(state): state for state in State}
_REQUIRED = ("fence", "holder", "seq", "ttl_ms", "state")


def decode(name: str, data: bytes) -> Record:
    """Return the record in the cell `name`. The next holder of the lease can write all of it again.

    Raises:
        BadRecord: the cell holds something that is not a lease; the message names the cell.
    """
    reject_newer_format(name, data)
    fields = None
    with contextlib.suppress(ValueError, RecursionError):
        if len(data) <= MAX_RECORD_BYTES:
            text = data.decode()
            fields = _DECODE(text)
            fields = None if _is_deep(text, fields, MAX_DEPTH) else fields
    if not isinstance(fields, dict) or fields.pop("v", None) != FORMAT:
        raise BadRecord(f"the cell {name!r} holds something that is not a lease of ours: {data[:40]!r}{REMEDY}")
    known = {key: fields.pop(key) for key in _FIELD_TYPES if key in fields}
    wrong = [key for key in _REQUIRED if key not in known]
    wrong += [key for key, value in known.items() if type(value) is not _FIELD_TYPES[key]]
    if not wrong and known["state"] not in _STATES:
        wrong.append("state")
    # Refuse numbers that are too large to compute with, and leases that last for ever.
    wrong += [key for key, value in known.items() if type(value) is int and not 0 <= value <= MAX_NUMBER]
    if not wrong and not 0 < known["ttl_ms"] <= MAX_TTL * 1000:
        wrong.append("ttl_ms")
    if not wrong and not _is_generation(known.get("store", "")):
        wrong.append("store")
    if wrong:
        raise BadRecord(f"the lease in the cell {name!r} has no usable {', '.join(wrong)}: {data[:200]!r}{REMEDY}")
    # The host is only for people, so a bad one is no error. But it must not control a log or a terminal.
    host = known.get("host", "")[:MAX_HOST_LENGTH]
    if not host.isprintable():
        host = "".join(each if each.isprintable() else "\ufffd" for each in host)
    known["host"] = host
    return Record(**{**known, "state": _STATES[known["state"]]}, unknown=fields)


def no_room(name: str) -> BadRecord:
    """Return the error for a lease with the largest possible fence, after which no leader could get a larger one."""
    return BadRecord(f"the lease in the cell {name!r} has a fence above which there is no room: {MAX_NUMBER}{REMEDY}")


def is_usable(name: str, data: bytes) -> bool:
    """Return whether the record in the cell `name` can be read, and leaves a larger fence for a successor."""
    try:
        return decode(name, data).fence < MAX_NUMBER
    except BadRecord:
        return False


def find_fence(data: bytes, wall_ms: int) -> int:
    """Return the fence in a record that cannot be used, or 0 if there is none that can be right.

    Fences begin at the wall clock in milliseconds. A number that is more than a year ahead of ours, `wall_ms`, is
    ignored.
    """
    found = re.search(rb'"fence"\s*:\s*(\d{1,16})\s*[,}]', data[:MAX_RECORD_BYTES])
    fence = int(found[1]) if found else 0
    return fence if fence <= wall_ms + YEAR else 0


def check_name(name: str) -> str:
    """Return `name` itself, if it can name a lease.

    Raises:
        BadPolicy: the name is not text, is empty, has invisible signs or is longer than 80 bytes of UTF-8. The message
            has a name that can be used instead.
    """
    if not isinstance(name, str) or not name.strip():
        raise BadPolicy(f"a lease's name must be printable text and not empty, not {name!r}")
    if hidden := sorted({f"U+{ord(sign):04X}" for sign in name if not sign.isprintable()}):
        shown = " ".join("".join(sign if sign.isprintable() else " " for sign in name).split())
        raise BadPolicy(
            f"a lease's name must be printable text, and {name!r} has {', '.join(hidden)}"
            + (f"; try {_shortened(shown)!r}" if shown else "")
        )
    if (size := len(name.encode())) > MAX_NAME_BYTES:
        # memcached allows 250 bytes, and may need three for each of ours. Earlier versions refuse longer names, too.
        found = size if name.isascii() else f"{size} (in {len(name)} letters)"
        raise BadPolicy(
            f"a lease's name has {MAX_NAME_BYTES} bytes at most, not {found}: {name!r}; try {_shortened(name)!r}"
        )
    return name


def _shortened(name: str) -> str:
    """Return `name`, or if it is too long its beginning and a hash. That leaves room for what locks and jobs append."""
    if len(name.encode()) <= MAX_NAME_BYTES:
        return name
    beginning = name.encode()[: MAX_NAME_BYTES - 20].decode(errors="ignore").rstrip()
    return f"{beginning}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"
