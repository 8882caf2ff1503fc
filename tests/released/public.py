"""Take a snapshot of the public API: names and signatures, CLI commands, store URLs and packaging.

A name is public if the README, a user guide or an example imports or mentions it, or if the reference documents the
module that exports it.

`public.json` is the last release's snapshot, including the runtime behaviour that `running.py` observes. Strings that
appear in it must not be reworded. After a release, add it to `COMMITS` and run
`python -m tests.released.public`.
"""

import ast
import contextlib
import dataclasses
import enum
import functools
import inspect
import json
import os
import pkgutil
import re
import subprocess
import sys
import tempfile
import textwrap
import tomllib
import typing
import warnings
from annotationlib import Format
from collections.abc import Collection, Iterator
from inspect import Parameter, Signature
from pathlib import Path
from typing import Any
from unittest.mock import patch

from tests.released import PREVIOUS, unpack
from tests.released.losses import Public
from tests.released.running import PROGRAMS, Stage
from tests.support.processes import ROOT

SNAPSHOT = Path(__file__).with_name("public.json")
PARTS = ("names", "commands", "addresses", "installation", *PROGRAMS)
PACKAGES = ("politics", "election", "discovery")
STORE_URLS = """
memcached://HOST:1,HOST:2?timeout=1 memcached://user:password@HOST memcached:///run/x.sock?timeout=1
memcached://user:password@/run/x.sock memcacheds://HOST?ca=FILE&cert=FILE&key=FILE&timeout=1
quorum+memcached://HOST:1,HOST:2,HOST:3?timeout=1 sqlite:///x.db sqlite:////run/x.db sqlite:///~/x.db memory://
postgresql://user:password@HOST:1/x?timeout=1&sslmode=disable postgres://HOST/x postgresql:///x?host=/run
redis://user:password@HOST:1/2?timeout=1 redis://HOST?db=2 redis+unix:///run/x.sock?db=2&timeout=1
rediss://HOST?ssl_ca_certs=FILE&ssl_certfile=FILE&ssl_keyfile=FILE&timeout=1 rediss://HOST?ssl_ca_path=/run
rediss://HOST?ssl_cert_reqs=none&ssl_check_hostname=false&ssl_min_version=771&ssl_ciphers=ALL
etcd://user:password@HOST:1,HOST:2/x?timeout=1 etcds://HOST?ca=FILE&cert=FILE&key=FILE&timeout=1
zookeeper://user:password@HOST:1,HOST:2/x?timeout=1 zookeeper://HOST?ca=FILE&cert=FILE&key=FILE&timeout=1
mysql://user:password@HOST:1,HOST:2/x?timeout=1&ssl=true&ca=FILE&cert=FILE&key=FILE mariadb://user@/x?socket=/run/x.sock
memcached://HOST?prefix=x sqlite:///x.db?prefix=x redis://HOST?replicas=2 redis://HOST?evictions=volatile
redis+sentinel://user:password@HOST:1,HOST:2/x/2 rediss+sentinel://HOST:1,HOST:2/x
"""
"""URLs that cover every option in docs/store-reference.md. Opening a store does not connect to it."""
NON_LITERAL = "..."
"""Stands for a default that is not a simple literal."""
IGNORED_METHODS = {
    *("__annotate_func__", "__del__", "__getattr__", "__getnewargs__", "__post_init__", "__replace__", "__setattr__"),
    *("__setstate__", *vars(object)),
}
"""Special methods that are not part of the API."""
HIDDEN_BASES = {"LifeCycle", "LeaseLifeCycle"}
"""The reference does not show what `LeaderLoop` inherits from these."""
ANNOTATIONS = {"annotation_format": Format.FORWARDREF}


def today(part: str, folder: Path, released: Collection[str]) -> Public:
    """Return one part of the snapshot for the packages that this process imports.

    Args:
        part: one of `PARTS`.
        folder: an empty directory for the programs that are run.
        released: the names in the last release's manual.
    """
    if part == "names":
        return names(importable(released))
    if part in PROGRAMS:
        stage = Stage(folder)
        PROGRAMS[part](stage)
        return stage.seen
    return {"commands": commands, "addresses": addresses, "installation": installation}[part]()


def importable(released: Collection[str]) -> set[str]:
    """Reduce snapshot keys to `module:name`, dropping class members."""
    return {":".join(re.findall(r"^([\w.]+):(\w+)", name)[0]) for name in released}


def user_facing_text(root: Path) -> str:
    """Return a version's user-facing text: guides, examples, and the docstrings of the modules in the reference."""
    pages = {root / "README.md", *root.glob("docs/**/*.md"), *root.glob("examples/**/*.py")}
    inner = {path for stem in ("design", "proof", "upgrades") for path in root.glob(f"docs/{stem}*.md")}
    text = "\n".join(page.read_text() for page in sorted(pages - inner))
    modules = [pkgutil.resolve_name(path) for path in re.findall(r"^::: ([\w.]+)$", text, re.MULTILINE)]
    return "\n".join([text, *(inspect.getdoc(each) or "" for each in modules if inspect.ismodule(each))])


def documented(text: str) -> set[str]:
    """Return each `module:name` that `text` imports or mentions, and all exports of the modules it documents."""
    found = set[str]()
    ours = rf"((?:{'|'.join(PACKAGES)})\b[\w.]*)"
    for module, imported in re.findall(rf"from {ours} import ([\w, ]+)", text):
        found |= {f"{module}:{name}" for name in re.findall(r"\w+", imported)}
    for before, path in re.findall(rf"(^::: |`){ours}", text, re.MULTILINE):
        with contextlib.suppress(ImportError, AttributeError):
            thing = pkgutil.resolve_name(path)
            if not inspect.ismodule(thing):
                found.add(":".join(path.rsplit(".", 1)))
            elif before != "`":  # documented, not just mentioned
                own = [name for name, each in vars(thing).items() if name[0] != "_" and is_from(each, path)]
                found |= {f"{path}:{name}" for name in getattr(thing, "__all__", own)}
    return found


def is_constructed(kind: type, text: str) -> bool:
    """Return whether users instantiate a class, as opposed to only receiving instances."""
    docstrings = f"{kind.__doc__}\n{kind.__init__.__doc__}"
    return (
        re.search(r"^ *(Args|Raises):$", docstrings, re.MULTILINE) is not None
        or re.search(rf"\b{kind.__name__}\(", docstrings + text) is not None
        or issubclass(kind, tuple | Exception)
        or dataclasses.is_dataclass(kind)
    )


def is_from(thing: object, *places: str) -> bool:
    """Return whether an object was defined in one of these modules or packages."""
    return f"{getattr(thing, '__module__', '')}.".startswith(tuple(f"{place}." for place in places))


def names(wanted: Collection[str], text: str = "") -> Public:
    """Describe each importable `module:name` in `wanted`, including class members.

    If the user-facing `text` is given, omit constructors that users never call, attributes that the manual does not
    show, and the members of class aliases.
    """
    found: Public = {}
    seen, public = set[type](), {name.partition(":")[2] for name in wanted}
    for name in sorted(wanted, key=lambda name: (name.count("."), name)):
        with warnings.catch_warnings(action="ignore"), contextlib.suppress(ImportError, AttributeError):
            module, _, attribute = name.partition(":")
            thing = getattr(__import__(module, fromlist=[attribute]), attribute)  # which may be a module, too
            found |= describe(name, thing)
            if text and inspect.isclass(thing) and found[name] != "()" and not is_constructed(thing, text):
                found[name] = ""
            if inspect.isclass(thing) and is_from(thing, *PACKAGES) and not (text and thing in seen):
                seen.add(thing)
                for member, description in members(thing).items():
                    is_attribute = member.isidentifier() and not description
                    if not text or not is_attribute or is_shown(thing, member, text):
                        found[f"{name}.{member}"] = description
                for base in thing.__mro__[1:-1]:
                    if base.__name__ in public or not is_from(base, *PACKAGES, "abc", "typing"):
                        found[f"{name} is a {base.__name__}"] = ""
                if is_protocol(thing):
                    found[f"{name} is what programs write, with"] = " ".join(sorted(members(thing)))
    return found


def is_shown(kind: type, attribute: str, text: str) -> bool:
    """Return whether the manual mentions an attribute of a class, or the reference has a docstring for it."""
    value = inspect.getattr_static(kind, attribute, None)
    if isinstance(value, property | functools.cached_property) and value.__doc__:
        return True
    sources = [text]
    for base in kind.__mro__:
        with contextlib.suppress(OSError, TypeError):
            if is_from(base, *PACKAGES):
                sources.append(inspect.getdoc(base) or "")
                if re.search(rf'\b{attribute}\b[^\n]*\n +"""(?!\n)', class_source(base)):
                    return True
    return any(re.search(rf"(\.|`|^ +){attribute}\b", source, re.MULTILINE) for source in sources)


def is_protocol(thing: object) -> bool:
    """Return whether this is a `Protocol`. Adding a member to one breaks its implementations."""
    return bool(getattr(thing, "_is_protocol", False))


@functools.cache
def members(kind: type) -> Public:
    """Return a class's public members, including the attributes that its methods assign to `self`."""
    found: Public = {}
    for base in kind.__mro__[::-1]:
        if not is_from(base, *PACKAGES) or base.__name__ in HIDDEN_BASES:
            continue
        for name, value in vars(base).items():
            if base.__name__ == "RegisterContract" and name.startswith("test_"):  # any release may change its tests
                continue
            if name[0] != "_" or (name.startswith("__") and name not in IGNORED_METHODS and inspect.isfunction(value)):
                thing = getattr(kind, name) if isinstance(value, staticmethod | classmethod) else value
                found |= (
                    {name: ""} if inspect.isclass(thing) else describe(name, thing, is_method=inspect.isfunction(value))
                )
        with contextlib.suppress(OSError, TypeError):  # generated classes have no source
            for node in ast.walk(ast.parse(class_source(base))):
                match node:
                    case ast.Attribute(ast.Name("self"), name, ast.Store()) if name[0] != "_":
                        found.setdefault(name, "")
    return found


def class_source(cls: type) -> str:
    """Return the source of a class, or of its constructor if the class overrides `__module__` for pickling."""
    try:
        return textwrap.dedent(inspect.getsource(cls))
    except OSError:
        return textwrap.dedent(inspect.getsource(vars(cls).get("__init__")))


def describe(name: str, thing: object, *, is_method: bool = False) -> Public:
    """Map a name to its signature, its literal value, or "". With `is_method`, omit the `self` parameter."""
    if isinstance(thing, enum.Enum):
        thing = thing.value
    if is_literal(thing):
        return {name: repr(thing)}
    has_signature = inspect.isroutine(thing) or hasattr(thing, "__wrapped__")
    if inspect.isclass(thing):
        has_signature = not issubclass(thing, enum.Enum) and not is_protocol(thing)
    if not has_signature or not callable(thing) or not is_from(thing, *PACKAGES):
        return {name: ""}
    try:
        parameters = [*inspect.signature(thing, **ANNOTATIONS).parameters.values()][is_method:]
    except ValueError:  # implemented in C, like an exception's constructor
        return {name: ""}
    signature = Signature([part for each in parameters for part in normalize(each, thing)])
    return {name: str(signature)} | ({f"{name} is awaited": ""} if inspect.iscoroutinefunction(thing) else {})


def is_literal(value: object) -> bool:
    """Return whether a value is a short literal."""
    return value is None or (type(value) in (bool, int, float, str) and len(repr(value)) < 100)


class Unquoted(str):
    """A string whose repr has no quotes, for printing parameter defaults."""

    __repr__ = str.__str__


def normalize(parameter: Parameter, function: Any) -> Iterator[Parameter]:
    """Yield a parameter without its annotation or non-literal default. Expand `Unpack[...]` into keywords."""
    options = parameter.annotation
    if isinstance(options, str) and options.startswith("Unpack["):
        function = function.__init__ if inspect.isclass(function) else function
        options = eval(options, inspect.unwrap(function).__globals__)
    if parameter.kind is Parameter.VAR_KEYWORD and typing.get_origin(options) is typing.Unpack:
        (kind,) = typing.get_args(options)
        for name in sorted(kind.__required_keys__ | kind.__optional_keys__):
            default = Unquoted(NON_LITERAL) if name in kind.__optional_keys__ else Parameter.empty
            yield Parameter(name, Parameter.KEYWORD_ONLY, default=default)
        return
    default = parameter.default
    if default is not Parameter.empty:
        default = Unquoted(repr(default) if is_literal(default) else NON_LITERAL)
    yield parameter.replace(annotation=Parameter.empty, default=default)


def commands() -> Public:
    """Describe each CLI command: its arguments as a function signature, and each of its options."""
    import typer

    from politics.cli import COMMANDS, app, load

    found = dict(options("politics", typer.main.get_command(app)))
    for name in COMMANDS:
        found |= options(f"politics {name}", load(name))
    return found


def options(words: str, command: Any) -> Iterator[tuple[str, str]]:
    """Yield the entries for a command, its options and its subcommands."""
    arguments: list[Parameter] = []
    for each in command.params:
        if each.param_type_name == "argument":
            arguments += positional_parameters(each)
            continue
        if each.required:
            arguments.append(Parameter(each.name, Parameter.KEYWORD_ONLY))
        parameter = inspect.signature(command.callback).parameters.get(each.name)
        yield from option_entries(words, each, parameter, choices_of(command, each))
    yield words, str(Signature(sorted(arguments, key=lambda argument: argument.kind)))
    if words != "politics":  # top-level commands are loaded lazily, by the caller
        for name, inner in getattr(command, "commands", {}).items():
            yield from options(f"{words} {name}", inner)


def positional_parameters(argument: Any) -> Iterator[Parameter]:
    """Yield the parameters of a function that would accept the same values as a command's argument."""
    if argument.required or argument.nargs == 1:
        default = Parameter.empty if argument.required else Unquoted(NON_LITERAL)
        yield Parameter(argument.name, Parameter.POSITIONAL_ONLY, default=default)
    if argument.nargs != 1:
        yield Parameter(f"more_{argument.name}", Parameter.VAR_POSITIONAL)


def choices_of(command: Any, option: Any) -> list[enum.Enum]:
    """Return the members of the enum that an option is annotated with, if any."""
    hint = typing.get_type_hints(command.callback).get(option.name)
    kinds = (hint, *typing.get_args(hint))
    return [choice for kind in kinds if isinstance(kind, enum.EnumType) for choice in kind]


def option_entries(
    words: str, option: Any, parameter: Parameter | None, choices: list[enum.Enum]
) -> Iterator[tuple[str, str]]:
    """Yield the entries for one option: its spellings, choices, default and environment variable."""
    for name in (*option.opts, *option.secondary_opts):
        yield f"{words} {name}", "" if option.is_flag else "VALUE..." if option.multiple else "VALUE"
        yield from ((f"{words} {name} {choice}", "") for choice in choices)
    if parameter and parameter.default not in (None, False) and is_literal(parameter.default):
        yield f"{words} {option.opts[-1]}, default", repr(parameter.default)
    if option.envvar:
        yield f"{words} {option.opts[-1]}, or ${option.envvar}", ""


def addresses() -> Public:
    """Return the store URLs that can be opened, and the location of the default store."""
    from election import BadStoreURL, open_register
    from politics.settings import default_store

    found: Public = {}
    for url in STORE_URLS.split():
        with contextlib.suppress(BadStoreURL):
            open_register(url.replace("HOST", "127.0.0.1").replace("FILE", __file__)).close()
            found[f"store {url}"] = ""
    with patch.dict(os.environ, {"POLITICS_STORE": "", "XDG_STATE_HOME": "/state"}):
        found["store by default, with XDG_STATE_HOME=/state"] = default_store()
    return found


def installation() -> Public:
    """Return the extras, scripts, entry points, environment variables and pytest fixtures."""
    import politics

    root = Path(politics.__file__).parents[1]
    project = tomllib.loads((root / "pyproject.toml").read_text())["project"]
    code = "".join(path.read_text() for package in PACKAGES for path in (root / package).rglob("*.py"))
    command = [sys.executable, "-m", "pytest", "--fixtures"]
    output = subprocess.run(command, cwd=root / "politics", capture_output=True, text=True, check=True).stdout
    fixtures = output.partition("fixtures defined from politics.")[2].partition("\n---")[0]
    return {
        "Python": project["requires-python"],
        **{f"extra {name}": "" for name in project["optional-dependencies"]},
        **{f"script {name}": "" for name in project["scripts"]},
        **{f"entry point {kind}, {name}": "" for kind, each in project["entry-points"].items() for name in each},
        **{f"variable {name}": "" for name in re.findall(r'"((?:POLITICS|NOTIFY|WATCHDOG)_[A-Z]+)"', code)},
        **{f"fixture {name}": "" for name in re.findall(r"^(\w+).* -- ", fixtures, re.MULTILINE)},
    }


def write(root: Path) -> None:
    """Write the snapshot of the imported version, whose files are in `root`."""
    text = user_facing_text(root)
    found = {"names": names(documented(text), text)}
    for part in PARTS[1:]:
        with tempfile.TemporaryDirectory() as folder:
            found[part] = today(part, Path(folder), ())
    SNAPSHOT.write_text(json.dumps(found, indent=1, sort_keys=True) + "\n")


def main() -> None:
    """Take the snapshot in a subprocess that imports the last release instead of the working tree."""
    with tempfile.TemporaryDirectory() as folder:
        unpack(PREVIOUS, Path(folder), *PACKAGES, "README.md", "docs", "examples", "pyproject.toml")
        paths = {"PYTHONPATH": f"{folder}{os.pathsep}{ROOT}", "PYTHONSAFEPATH": "1", "POLITICS_INTERFACES": "127.0.0.1"}
        program = f"from pathlib import Path; from tests.released import public; public.write(Path({folder!r}))"
        command = [sys.executable, "-c", program]
        subprocess.run(command, cwd=folder, env=os.environ | paths, stdin=subprocess.DEVNULL, check=True)


if __name__ == "__main__":
    main()
