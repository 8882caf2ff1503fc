"""A `by_value` class that has gained a field in the sender or the receiver."""

import copy
import dataclasses
import gc
from typing import NamedTuple

import attrs
import pydantic
import pytest

from discovery.errors import BadMessage, CannotTravel
from discovery.remote import by_value
from discovery.remote.encoding import Codec, by_text, new_fields, values
from discovery.remote.encoding.values import class_name

ARGUMENTS = Codec(lambda value: None, str)
RESULTS = Codec(lambda value: None, str, keeps_unknown_fields=True)


@by_value
@dataclasses.dataclass(frozen=True)
class OldData:
    name: str


@by_value
@dataclasses.dataclass(frozen=True)
class NewData:
    name: str
    dry_run: bool = False


@by_value
@dataclasses.dataclass(slots=True)
class OldSlots:
    name: str


@by_value
@attrs.define
class OldAttrs:
    _name: str


@by_value
@attrs.define
class NewAttrs:
    _name: str
    dry_run: bool = False


@by_value
@attrs.define
class NewComputed:
    _name: str
    dry_run: bool = attrs.field(default=False, init=False)


@by_value
class NewModel(pydantic.BaseModel):
    name: str
    dry_run: bool = False


@by_value
@dataclasses.dataclass
class NewList:
    name: str
    tags: list = dataclasses.field(default_factory=list)


@by_value
class OldTuple(NamedTuple):
    name: str


@by_value
class NewTuple(NamedTuple):
    name: str
    dry_run: bool = False


@by_value
class Strict(pydantic.BaseModel, extra="forbid"):
    name: str


@by_value
@dataclasses.dataclass(init=False)
class Tolerant:
    name: str

    def __init__(self, name, **others):
        self.name = name


@by_value
class OldModel(pydantic.BaseModel):
    name: str


@by_value
@pydantic.dataclasses.dataclass
class OldValidatedData:
    name: str


@by_value
class OpenModel(pydantic.BaseModel, extra="allow"):
    name: str


@by_value
class RenamedModel(pydantic.BaseModel):
    name: str
    pretend: bool = pydantic.Field(False, validation_alias=pydantic.AliasChoices("pretend", "dry_run"))


VERSIONS = [(OldData, NewData), (OldAttrs, NewAttrs), (OldAttrs, NewComputed), (OldTuple, NewTuple)]


def sent_to(receiver: type, value: object) -> bytes:
    """Encode a nested `value` as if its class were another version of `receiver`."""
    data = ARGUMENTS.dumps({"items": [value]})
    return data.replace(class_name(type(value)).encode(), class_name(receiver).encode())


@pytest.mark.parametrize(("old", "new"), VERSIONS)
def test_older_caller_gets_the_fields_that_it_knows(old, new):
    [item] = RESULTS.loads(sent_to(old, new("apple")))["items"]
    assert (type(item), item) == (old, old("apple"))


@pytest.mark.parametrize(("old", "new"), VERSIONS)
def test_older_provider_names_the_class_and_the_field(old, new):
    with pytest.raises(BadMessage, match=f"{old.__name__}.*'dry_run'"):
        ARGUMENTS.loads(sent_to(old, new("apple")))


@pytest.mark.parametrize(("old", "new"), VERSIONS)
def test_newer_receiver_uses_the_default(old, new):
    assert ARGUMENTS.loads(sent_to(new, old("apple"))) == {"items": [new("apple")]}


ACCOUNTS, MAILER = ("Accounts",), ("Mailer",)
every_form = pytest.mark.parametrize(
    ("old", "new"), [*VERSIONS, (OldSlots, NewData), (OldModel, NewModel), (OldValidatedData, NewData)]
)


@pytest.fixture(autouse=True)
def _nothing_is_kept_yet(monkeypatch):
    monkeypatch.setattr(new_fields, "_kept_names", {})


def changed(new):
    value = new(name="apple")
    if isinstance(value, tuple):
        return value._replace(dry_run=True)
    object.__setattr__(value, "dry_run", True)
    return value


def read(old, value):
    """Return `value` as an older caller gets it from Accounts."""
    return RESULTS.loads(sent_to(old, value), ACCOUNTS)["items"][0]


def send(value, service, its_class):
    """Return an older caller's `value` as a provider with `its_class` gets it."""
    data = RESULTS.dumps([value], service)
    return ARGUMENTS.loads(data.replace(class_name(type(value)).encode(), class_name(its_class).encode()))[0]


@every_form
def test_object_that_an_older_caller_sends_on_arrives_whole(old, new):
    received = read(old, changed(new))
    assert send(received, ACCOUNTS, new).dry_run is send(received, MAILER, new).dry_run is True


@every_form
def test_older_provider_refuses_the_field_only_if_it_came_from_its_service(old, new):
    received = read(old, changed(new))
    assert send(received, MAILER, old) == old(name="apple")
    with pytest.raises(BadMessage, match="dry_run"):
        send(received, ACCOUNTS, old)


@every_form
def test_copy_is_refused_by_the_caller_only_on_its_way_back(old, new):
    unchanged = read(old, new(name="apple"))
    duplicate = copy.deepcopy(read(old, changed(new)))
    with pytest.raises(CannotTravel, match="dry_run"):
        send(duplicate, ACCOUNTS, new)
    assert send(duplicate, MAILER, old) == send(unchanged, ACCOUNTS, old) == old(name="apple")


@pytest.mark.parametrize(("old", "new"), [*VERSIONS, (OldModel, NewModel), (OldData, NewList)])
def test_field_with_its_default_holds_nothing_back(old, new):
    received = read(old, new(name="apple"))
    assert send(received, ACCOUNTS, old) == send(old(name="apple"), ACCOUNTS, old) == old(name="apple")


def test_marks_survive_a_process_that_does_not_know_the_class(monkeypatch):
    with monkeypatch.context() as patch:
        patch.delitem(values.registered_classes, class_name(NewData))
        unknown = ARGUMENTS.loads(ARGUMENTS.dumps(NewData("apple")))
    forwarded = ARGUMENTS.dumps(unknown).replace(b"NewData", b"OldData")
    assert send(RESULTS.loads(forwarded, ACCOUNTS), ACCOUNTS, OldData) == OldData("apple")
    assert by_text.dumps(unknown) == by_text.dumps(NewData("apple"))


def test_stored_value_has_no_marks():
    assert by_text.dumps(NewData("apple")).endswith(b'{"d":["name","apple","dry_run",false]}]}')


def test_memory_for_kept_fields_is_bounded_and_a_forgotten_object_is_refused(monkeypatch):
    monkeypatch.setattr(new_fields, "MAX_PINNED_INSTANCES", 2)
    monkeypatch.setattr(new_fields, "_pinned", type(new_fields._pinned)())
    oldest, *_ = (read(OldTuple, changed(NewTuple)) for _ in range(3))
    with pytest.raises(CannotTravel):
        send(oldest, ACCOUNTS, NewTuple)
    key = id(read(OldData, changed(NewData)))
    gc.collect()
    assert key not in new_fields._weakly_held


@pytest.mark.parametrize("receiver", [NewData, OpenModel, RenamedModel])
def test_caller_whose_class_takes_the_field_may_send_new_instances(receiver):
    read(receiver, changed(NewData))
    assert send(receiver(name="pear"), ACCOUNTS, receiver).name == "pear"


def test_pydantic_keeps_its_own_rules():
    with pytest.raises(BadMessage, match="dry_run"):
        RESULTS.loads(sent_to(Strict, NewData("apple")))


def test_constructor_that_accepts_the_field_still_gets_it():
    assert ARGUMENTS.loads(sent_to(Tolerant, NewData("apple"))) == {"items": [Tolerant("apple")]}


def test_missing_field_without_a_default_is_an_error():
    with pytest.raises(BadMessage, match="name"):
        RESULTS.loads(sent_to(OldData, NewData("apple")).replace(b'"name"', b'"title"'))
