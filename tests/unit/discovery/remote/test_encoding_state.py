"""A record arrives with the state it had, or the sender gets an error."""

import array
import dataclasses
import functools
import json
import logging
import re
import threading
import uuid
from collections import deque
from typing import Any, NamedTuple

import attrs
import pydantic
import pytest

from discovery.errors import BadMessage, CannotTravel
from discovery.remote.encoding import Codec, by_value, values

CODEC = Codec(lambda value: None, str)


def round_trip(value):
    return CODEC.loads(CODEC.dumps(value))


@by_value
@dataclasses.dataclass
class Line:
    cents: int


@by_value
@dataclasses.dataclass
class Invoice:
    total: int
    lines: list[Line]
    id: uuid.UUID = dataclasses.field(init=False, default_factory=uuid.uuid4)

    def __post_init__(self):
        self.total *= 100
        self.lines[0].cents += 1
        self.lines.append(Line(5))
        self._reminders = 0


@by_value
@dataclasses.dataclass(frozen=True, slots=True)
class Ticket:
    id: uuid.UUID = dataclasses.field(init=False, default_factory=uuid.uuid4)


@by_value
@attrs.define
class Parcel:
    _grams: int = attrs.field(converter=lambda kilos: kilos * 1000)
    scans: int = attrs.field(init=False, default=0)


@by_value
class Account(pydantic.BaseModel, extra="allow"):
    password: str = pydantic.Field(max_length=8)
    avatar: pydantic.Base64Bytes = b""
    logins: int = 0
    _token: str = pydantic.PrivateAttr("")

    @pydantic.field_validator("password")
    @classmethod
    def hashed(cls, password):
        return f"hash of {password}"


@by_value
@pydantic.dataclasses.dataclass
class Upload:
    content: pydantic.Base64Bytes


@by_value
class Price(NamedTuple("Price", [("cents", int)])):
    def __new__(cls, cents):
        return super().__new__(cls, cents + 1)


@by_value
@dataclasses.dataclass
class Search:
    text: str

    def __post_init__(self):
        self.lock, self.pattern = threading.Lock(), re.compile(self.text)
        self.recent, self.owner, self.log = deque[str](), self, logging.getLogger("search")

    @functools.cached_property
    def letters(self):
        return iter(self.text)


def test_constructors_do_not_change_what_arrives():
    invoice, parcel = Invoice(3, [Line(1)]), Parcel(2)
    invoice._reminders, parcel.scans = 2, 4
    sent = [invoice, Ticket(), parcel, Upload(b"YWJj"), Price(1)]
    assert round_trip(sent) == sent
    assert vars(round_trip(invoice)) == vars(invoice)


def test_model_keeps_values_private_attributes_and_fields_set():
    account = Account(password="secret", avatar=b"YWJj", nickname="ann")
    account._token = "abc"
    arrived = round_trip(account)
    assert arrived == account
    assert (arrived._token, arrived.model_fields_set) == ("abc", {"password", "avatar", "nickname"})


def test_model_with_validators_still_checks_types():
    with pytest.raises(BadMessage, match="logins"):
        round_trip(Account(password="secret").model_copy(update={"logins": "7"}))


def test_unsendable_attributes_are_recreated_by_the_constructor():
    search = Search("a+")
    assert next(search.letters) == "a"
    arrived = round_trip(search)
    assert (arrived.pattern, arrived.lock.locked()) == (search.pattern, False)


@pytest.mark.parametrize(
    "change",
    [
        lambda s: s.recent.append("x"),
        lambda s: setattr(s, "recent", threading.Lock()),
        lambda s: setattr(s, "other", object()),
    ],
)
def test_sender_is_told_about_state_that_would_be_lost(change):
    change(search := Search("a+"))
    with pytest.raises(CannotTravel, match=r"Search\.\w+"):
        CODEC.dumps(search)


class Table:
    """Like a DataFrame, whose `==` is another table."""

    __hash__ = None

    def __eq__(self, other):
        return Table()


class Lock:
    """A door's, not a thread's."""


@by_value
@dataclasses.dataclass
class Order:
    kind: str

    def __post_init__(self):
        self.helper = {"table": Table, "client": object, "door": Lock, "event": threading.Event}[self.kind]()


@pytest.mark.parametrize("kind", ["table", "client", "door", "event"])
def test_helper_that_may_have_changed_is_refused_with_the_remedy(kind):
    with pytest.raises(CannotTravel, match=r"Order\.helper.*cached_property"):
        CODEC.dumps(Order(kind))


def test_state_survives_a_process_that_does_not_know_the_class(monkeypatch):
    sent = CODEC.dumps(invoice := Invoice(3, [Line(1)]))
    with monkeypatch.context() as patch:
        patch.delitem(values.registered_classes, f"{__name__}.Invoice")
        unknown = CODEC.loads(sent)
    assert list(unknown.fields) == ["total", "lines"]
    assert round_trip(unknown) == invoice


def test_older_releases_see_only_constructor_arguments():
    name, fields = json.loads(CODEC.dumps(Parcel(2)))["o"]
    assert dict(zip(fields["d"][::2], fields["d"][1::2], strict=True)) == {"grams": 2000}
    assert CODEC.loads(json.dumps({"o": [name, {"d": ["grams", 2000]}]}).encode()) == Parcel(2)


@by_value
class Declined(Exception):
    __slots__ = ("code",)


@pytest.mark.parametrize("cls", [Declined, ValueError])
def test_errors_keep_attributes_and_notes(cls):
    error: Any = cls("no")
    error.code, error._attempts = 402, 3
    error.add_note("card 1")
    arrived = round_trip(error)
    assert (arrived.code, arrived._attempts, arrived.__notes__) == (402, 3, ["card 1"])


def test_advice_for_an_array_is_tolist():
    with pytest.raises(CannotTravel, match="tolist"):
        CODEC.dumps(array.array("i", [1]))


def test_advice_for_a_sparse_matrix_keeps_it_sparse():
    class SparseMatrix:  # the methods of SciPy's
        def toarray(self): ...

        def tocoo(self): ...

    with pytest.raises(CannotTravel, match="tocoo") as refused:
        CODEC.dumps(SparseMatrix())
    assert "toarray" not in str(refused.value)
