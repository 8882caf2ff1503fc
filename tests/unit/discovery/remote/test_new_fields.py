"""A `by_value` class that has gained a field in the sender or the receiver."""

import dataclasses
from typing import NamedTuple

import attrs
import pydantic
import pytest

from discovery.errors import BadMessage
from discovery.remote import by_value
from discovery.remote.encoding import Codec
from discovery.remote.encoding.values import class_name

ARGUMENTS = Codec(lambda value: None, str)
RESULTS = Codec(lambda value: None, str, drops_unknown_fields=True)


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


@pytest.mark.parametrize(("old", "new"), [*VERSIONS, (OldModel, NewData), (OldValidatedData, NewData)])
def test_older_caller_warns_once_for_each_class_and_sends_back_only_its_own_fields(old, new, monkeypatch, caplog):
    monkeypatch.setattr("discovery.remote.encoding._outdated_classes", set())
    message = sent_to(old, new("apple"))
    result = RESULTS.loads(message)
    RESULTS.loads(message.replace(b"dry_run", b"another"))
    [warning] = [line for line in caplog.messages if old.__name__ in line]
    assert "dry_run" in warning
    assert b"dry_run" not in RESULTS.dumps(result)


@pytest.mark.parametrize("receiver", [NewData, OpenModel, RenamedModel])
def test_caller_that_keeps_the_field_does_not_warn(receiver, caplog):
    RESULTS.loads(sent_to(receiver, NewData("apple")))
    assert receiver.__name__ not in caplog.text


def test_pydantic_keeps_its_own_rules():
    with pytest.raises(BadMessage, match="dry_run"):
        RESULTS.loads(sent_to(Strict, NewData("apple")))


def test_constructor_that_accepts_the_field_still_gets_it():
    assert ARGUMENTS.loads(sent_to(Tolerant, NewData("apple"))) == {"items": [Tolerant("apple")]}


def test_missing_field_without_a_default_is_an_error():
    with pytest.raises(BadMessage, match="name"):
        RESULTS.loads(sent_to(OldData, NewData("apple")).replace(b'"name"', b'"title"'))
