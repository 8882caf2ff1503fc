"""Rebuilds pydantic objects without running their validators a second time.

A validator may convert its input, e.g. decode Base64 or hash a password, so its output is not valid input. The receiver
therefore checks only declared types and constraints. pydantic is optional, and is loaded if one of its classes exists.
"""

import contextlib
import functools
import sys
from typing import Annotated, Any

__all__ = [
    "can_skip_validators",
    "has_validators",
    "ignored_fields",
    "is_model",
    "restore_bookkeeping",
    "without_validators",
]


def is_model(cls: type) -> bool:
    """Return whether `cls` is a pydantic model."""
    return hasattr(cls, "model_construct")


def has_validators(cls: type) -> bool:
    """Return whether `cls` is a pydantic model or a pydantic dataclass."""
    return hasattr(cls, "__pydantic_validator__")


def can_skip_validators(cls: Any, fields: dict[str, Any], state: dict[str, Any]) -> bool:
    """Return whether the sender's class has the same fields as ours. Otherwise pydantic must decide what to do."""
    if not has_validators(cls):
        return False
    declared = _declared(cls).keys()
    allows_extra = is_model(cls) and cls.model_config.get("extra") == "allow"
    if not declared <= {*fields, *state}:  # the sender's class lacks one of our fields
        return False
    return allows_extra or fields.keys() <= declared


def ignored_fields(instance: Any, fields: dict[str, Any]) -> list[str]:
    """Return the names in `fields` that pydantic has left out of the instance that it built from them."""
    declared = _declared(type(instance))
    if fields.keys() <= declared.keys():
        return []
    kept = {*declared, *getattr(instance, "__dict__", ())}
    if is_model(type(instance)):
        kept.update(instance.model_extra or ())
    for field in declared.values():  # a renamed field may accept its other name
        aliases = getattr(field.validation_alias, "choices", [field.validation_alias])
        kept.update(alias for alias in aliases if isinstance(alias, str))
    return [name for name in fields if name not in kept]


def without_validators(cls: Any, fields: dict[str, Any], arguments: dict[str, Any]) -> Any:
    """Check the types of `fields`, and return an instance for the caller to fill in.

    Args:
        cls: a pydantic model or dataclass.
        fields: the received values.
        arguments: a copy of `fields` to build a model from. `model_construct` still calls `model_post_init`, which may
            modify the values in place.

    Raises:
        ValueError: a field does not have its declared type, or violates a constraint.
    """
    for name, adapter in _type_checks(cls).items():
        if name in fields and not _is_default(fields[name], _declared(cls)[name].default):
            wrapped = (fields[name],)  # see `_type_checks`
            if adapter.validate_python(wrapped) != wrapped:  # pydantic had to coerce the value
                raise ValueError(f"{cls.__name__}.{name} does not have its declared type")
    return cls.model_construct(**arguments) if is_model(cls) else object.__new__(cls)


def restore_bookkeeping(model: Any, fields: dict[str, Any], fields_set: Any) -> None:
    """Restore a model's extra fields, and its `model_fields_set` if the sender provided that.

    pydantic has no setter for either, so this writes the attributes behind them, as its own `model_construct` does.
    """
    declared = _declared(type(model))
    if model.__pydantic_extra__ is not None:
        extra = {name: value for name, value in fields.items() if name not in declared}
        object.__setattr__(model, "__pydantic_extra__", extra)
    if type(fields_set) is list and all(type(name) is str for name in fields_set):
        object.__setattr__(model, "__pydantic_fields_set__", set(fields_set))


def _declared(cls: Any) -> dict[str, Any]:
    return cls.model_fields if is_model(cls) else cls.__pydantic_fields__  # type: ignore[no-any-return]


def _is_default(value: Any, default: Any) -> bool:
    """pydantic does not validate defaults, so `count: int = None` is common."""
    return type(value) is type(default) and value == default


@functools.lru_cache(maxsize=1000)
def _type_checks(cls: Any) -> dict[str, Any]:
    """Return a `TypeAdapter` for each field whose type does not convert values.

    Each adapter takes a 1-tuple, because an adapter for a bare model does not accept a config.
    """
    has_validator_methods = _has_validator_methods(cls)
    config = {**_config_of(cls), "defer_build": False}  # we need each adapter's schema immediately
    pydantic = sys.modules["pydantic"]
    adapters = {}
    for name, field in _declared(cls).items():
        bare_type: Any = field.annotation
        constrained_type: Any = Annotated[(bare_type, *field.metadata)] if field.metadata else bare_type
        with contextlib.suppress(pydantic.PydanticUserError):  # a type such as Self is only valid within its model
            constrained_adapter = pydantic.TypeAdapter(tuple[constrained_type], config=config)
            if _converts(constrained_adapter.core_schema):  # the metadata may hold a validator, too
                continue
            if has_validator_methods:
                # We receive a validator's output, but a constraint such as `max_length` applies only to its input.
                adapters[name] = pydantic.TypeAdapter(tuple[bare_type], config=config)
            else:
                adapters[name] = constrained_adapter
    return adapters


def _has_validator_methods(cls: Any) -> bool:
    """Return whether a class uses `@field_validator` or the like. Only `__pydantic_decorators__` lists those."""
    kinds = ("field_validators", "model_validators", "validators", "root_validators")
    return any(getattr(cls.__pydantic_decorators__, kind) for kind in kinds)


def _config_of(cls: Any) -> Any:
    """Return the `ConfigDict` of a pydantic model or dataclass."""
    if is_model(cls):
        return cls.model_config
    return getattr(cls, "__pydantic_config__", None) or {}


def _converts(schema: Any) -> bool:
    """Return whether a pydantic core schema calls a function or parses JSON."""
    if isinstance(schema, dict):
        kind = schema.get("type")
        if isinstance(kind, str) and kind.startswith(("function-", "json")):
            return True
        return _converts(list(schema.values()))
    return isinstance(schema, list | tuple) and any(map(_converts, schema))
