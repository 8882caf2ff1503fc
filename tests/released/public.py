"""What is public: names with signatures, commands with options, addresses, and what an installation offers.

A name is public if users are led to it: the README, a page of docs/ except the design, or an example imports, describes
or mentions it, or the reference describes the module that exports it. An inner module to which nothing leads is not.

`public.json` has what was public in the last released version, with what `running.py` sees of programs that run. When a
version is released, add its commit to `RELEASED`, and run `python -m tests.released.public`.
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
from collections.abc import Collection, Iterator
from inspect import Parameter, Signature
from pathlib import Path
from typing import Any
from unittest.mock import patch

from tests.released import RELEASED, unpack
from tests.released.losses import Public
from tests.released.running import PROGRAMS, Stage
from tests.support.processes import ROOT

SNAPSHOT = Path(__file__).with_name("public.json")
PARTS = ("names", "commands", "addresses", "installation", *PROGRAMS)
PACKAGES = ("politics", "election", "discovery")
STORES = """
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
"""
"""URLs with all that docs/stores.md names. They are opened, which connects to nothing."""
OPEN = "..."
"""A default that is no plain value."""
UNSEEN = {
    *("__annotate__", "__del__", "__getattr__", "__getnewargs__", "__post_init__", "__replace__", "__setattr__"),
    *("__setstate__", *vars(object)),
}
"""Special methods that no program depends on by itself."""
ANNOTATIONS: dict[str, Any] = {}
if sys.version_info >= (3, 14):  # they are evaluated there, and some name what only type checkers import
    from annotationlib import Format

    ANNOTATIONS = {"annotation_format": Format.FORWARDREF}


def today(part: str, folder: Path, released: Collection[str]) -> Public:
    """Return what is public in the packages that this process imports.

    Args:
        part: one of `PARTS`.
        folder: an empty one, for programs that run.
        released: what was public. Its names are looked for wherever they were, since old ways are in no `__all__`.
    """
    if part == "names":
        return names(importable(released))
    if part in PROGRAMS:
        stage = Stage(folder)
        PROGRAMS[part](stage)
        return stage.seen
    return {"commands": commands, "addresses": addresses, "installation": installation}[part]()


def importable(released: Collection[str]) -> set[str]:
    """Return the names that a program imports, without what they have."""
    return {":".join(re.findall(r"^([\w.]+):(\w+)", name)[0]) for name in released}


def shown(root: Path) -> str:
    """Return what a version shows to users: its pages, its examples, and what the reference says of each module."""
    pages = {root / "README.md", *root.glob("docs/**/*.md"), *root.glob("examples/**/*.py")}
    inner = {root / "docs" / "design.md", root / "docs" / "proof.md"}
    text = "\n".join(page.read_text() for page in sorted(pages - inner))
    modules = [pkgutil.resolve_name(path) for path in re.findall(r"^::: ([\w.]+)$", text, re.MULTILINE)]
    return "\n".join([text, *(inspect.getdoc(each) or "" for each in modules if inspect.ismodule(each))])


def documented(text: str) -> set[str]:
    """Return the names, `module:name`, that a text imports or mentions, and all of the modules that it describes."""
    found = set[str]()
    ours = rf"((?:{'|'.join(PACKAGES)})\b[\w.]*)"
    for module, imported in re.findall(rf"from {ours} import ([\w, ]+)", text):
        found |= {f"{module}:{name}" for name in re.findall(r"\w+", imported)}
    for before, path in re.findall(rf"(^::: |^- `|`){ours}", text, re.MULTILINE):
        with contextlib.suppress(ImportError, AttributeError):
            thing = pkgutil.resolve_name(path)
            if not inspect.ismodule(thing):
                found.add(":".join(path.rsplit(".", 1)))
            elif before != "`":  # it is described, and not only mentioned
                own = [name for name, each in vars(thing).items() if name[0] != "_" and is_from(each, path)]
                found |= {f"{path}:{name}" for name in getattr(thing, "__all__", own)}
    return found


def is_constructed(kind: type, text: str) -> bool:
    """Return whether programs construct a class: its docstring says how, or a text does so, or it only has fields.

    The others are what calls return.
    """
    told = f"{kind.__doc__}\n{kind.__init__.__doc__}"
    return (
        re.search(r"^ *(Args|Raises):$", told, re.MULTILINE) is not None
        or re.search(rf"\b{kind.__name__}\(", told + text) is not None
        or issubclass(kind, tuple | Exception)
        or dataclasses.is_dataclass(kind)
    )


def is_from(thing: object, *places: str) -> bool:
    """Return whether it was defined in one of these modules or packages."""
    return f"{getattr(thing, '__module__', '')}.".startswith(tuple(f"{place}." for place in places))


def names(wanted: Collection[str], text: str = "") -> Public:
    """Return those of these names, `module:name`, that can be imported, and what the classes among them have.

    `text`: what users are shown. With it, what need not stay is left out: how to construct what only calls return, and
    what a class has under another name than its first.
    """
    found: Public = {}
    seen, public = set[type](), {name.partition(":")[2] for name in wanted}
    for name in sorted(wanted, key=lambda name: (name.count("."), name)):
        with warnings.catch_warnings(action="ignore"), contextlib.suppress(ImportError, AttributeError):
            module, _, attribute = name.partition(":")
            thing = getattr(__import__(module, fromlist=[attribute]), attribute)  # which may be a module, too
            found |= called(name, thing)
            if text and inspect.isclass(thing) and found[name] != "()" and not is_constructed(thing, text):
                found[name] = ""
            if inspect.isclass(thing) and is_from(thing, *PACKAGES) and not (text and thing in seen):
                seen.add(thing)
                found |= {f"{name}.{member}": text for member, text in members(thing).items()}
                for base in thing.__mro__[1:-1]:
                    if base.__name__ in public or not is_from(base, *PACKAGES, "abc", "typing"):
                        found[f"{name} is a {base.__name__}"] = ""
                if is_protocol(thing):
                    found[f"{name} is what programs write, with"] = " ".join(sorted(members(thing)))
    return found


def is_protocol(thing: object) -> bool:
    """Return whether it says what an object of others has to offer. If it asks for more, theirs are refused."""
    return bool(getattr(thing, "_is_protocol", False))


@functools.cache
def members(kind: type) -> Public:
    """Return the public methods and attributes of a class, and the attributes that its methods give its objects."""
    found: Public = {}
    for base in kind.__mro__[::-1]:
        if not is_from(base, *PACKAGES):
            continue
        for name, value in vars(base).items():
            if name[0] != "_" or (name.startswith("__") and name not in UNSEEN and inspect.isfunction(value)):
                thing = getattr(kind, name) if isinstance(value, staticmethod | classmethod) else value
                found |= (
                    {name: ""} if inspect.isclass(thing) else called(name, thing, of_object=inspect.isfunction(value))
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


def called(name: str, thing: object, *, of_object: bool = False) -> Public:
    """Return a name with the signature of a function or class of ours, or with a plain value; otherwise with nothing.

    `of_object`: its first parameter is the object of which it is a method.
    """
    if isinstance(thing, enum.Enum):
        thing = thing.value
    if is_plain(thing):
        return {name: repr(thing)}
    has_signature = inspect.isroutine(thing) or hasattr(thing, "__wrapped__")
    if inspect.isclass(thing):
        has_signature = not issubclass(thing, enum.Enum) and not is_protocol(thing)
    if not has_signature or not callable(thing) or not is_from(thing, *PACKAGES):
        return {name: ""}
    try:
        parameters = [*inspect.signature(thing, **ANNOTATIONS).parameters.values()][of_object:]
    except ValueError:  # it is written in C, as the constructor of an exception
        return {name: ""}
    signature = Signature([part for each in parameters for part in written(each, thing)])
    return {name: str(signature)} | ({f"{name} is awaited": ""} if inspect.iscoroutinefunction(thing) else {})


def is_plain(value: object) -> bool:
    """Return whether a value says all by the way it is written."""
    return value is None or (type(value) in (bool, int, float, str) and len(repr(value)) < 100)


class Shown(str):
    """A text without quotes, for the default of a parameter."""

    __repr__ = str.__str__


def written(parameter: Parameter, function: Any) -> Iterator[Parameter]:
    """Yield a parameter without its type, and with its default if that is plain; or those that `Unpack[...]` means."""
    options = parameter.annotation
    if isinstance(options, str) and options.startswith("Unpack["):
        function = function.__init__ if inspect.isclass(function) else function
        options = eval(options, inspect.unwrap(function).__globals__)
    if parameter.kind is Parameter.VAR_KEYWORD and typing.get_origin(options) is typing.Unpack:
        (kind,) = typing.get_args(options)
        for name in sorted(kind.__required_keys__ | kind.__optional_keys__):
            default = Shown(OPEN) if name in kind.__optional_keys__ else Parameter.empty
            yield Parameter(name, Parameter.KEYWORD_ONLY, default=default)
        return
    default = parameter.default
    if default is not Parameter.empty:
        default = Shown(repr(default) if is_plain(default) else OPEN)
    yield parameter.replace(annotation=Parameter.empty, default=default)


def commands() -> Public:
    """Return each command with its arguments, written as those of a function, and each option as it is typed."""
    import typer

    from politics.cli import COMMANDS, app, load

    found = dict(options("politics", typer.main.get_command(app)))
    for name in COMMANDS:
        found |= options(f"politics {name}", load(name))
    return found


def options(words: str, command: Any) -> Iterator[tuple[str, str]]:
    """Yield a command, its options, and the commands that it has."""
    arguments: list[Parameter] = []
    for each in command.params:
        parameter = inspect.signature(command.callback).parameters.get(each.name)
        if each.param_type_name == "argument":
            if each.required or each.nargs == 1:
                default = Parameter.empty if each.required else Shown(OPEN)
                arguments.append(Parameter(each.name, Parameter.POSITIONAL_ONLY, default=default))
            if each.nargs != 1:
                arguments.append(Parameter(f"more_{each.name}", Parameter.VAR_POSITIONAL))
            continue
        if each.required:
            arguments.append(Parameter(each.name, Parameter.KEYWORD_ONLY))
        for option in (*each.opts, *each.secondary_opts):
            yield f"{words} {option}", "" if each.is_flag else "VALUE..." if each.multiple else "VALUE"
            if parameter and isinstance(parameter.default, enum.Enum):
                yield from ((f"{words} {option} {choice}", "") for choice in type(parameter.default))
        if parameter and parameter.default not in (None, False) and is_plain(parameter.default):
            yield f"{words} {each.opts[-1]}, default", repr(parameter.default)
        if each.envvar:
            yield f"{words} {each.opts[-1]}, or ${each.envvar}", ""
    yield words, str(Signature(arguments))
    if words != "politics":  # whose commands are loaded when they are used
        for name, inner in getattr(command, "commands", {}).items():
            yield from options(f"{words} {name}", inner)


def addresses() -> Public:
    """Return the URLs of stores that can be opened, and where the default store is."""
    from election import BadStoreURL, open_register
    from politics.settings import default_store

    found: Public = {}
    for url in STORES.split():
        with contextlib.suppress(BadStoreURL):
            open_register(url.replace("HOST", "127.0.0.1").replace("FILE", __file__)).close()
            found[f"store {url}"] = ""
    with patch.dict(os.environ, {"POLITICS_STORE": "", "XDG_STATE_HOME": "/state"}):
        found["store by default, with XDG_STATE_HOME=/state"] = default_store()
    return found


def installation() -> Public:
    """Return what an installed package offers to pip, the shell and pytest, and the variables that its code names."""
    import politics

    root = Path(politics.__file__).parents[1]
    project = tomllib.loads((root / "pyproject.toml").read_text())["project"]
    code = "".join(path.read_text() for package in PACKAGES for path in (root / package).rglob("*.py"))
    command = [sys.executable, "-m", "pytest", "--fixtures"]
    told = subprocess.run(command, cwd=root / "politics", capture_output=True, text=True, check=True).stdout
    fixtures = told.partition("fixtures defined from politics.")[2].partition("\n---")[0]
    return {
        "Python": project["requires-python"],
        **{f"extra {name}": "" for name in project["optional-dependencies"]},
        **{f"script {name}": "" for name in project["scripts"]},
        **{f"entry point {kind}, {name}": "" for kind, each in project["entry-points"].items() for name in each},
        **{f"variable {name}": "" for name in re.findall(r'"((?:POLITICS|NOTIFY|WATCHDOG)_[A-Z]+)"', code)},
        **{f"fixture {name}": "" for name in re.findall(r"^(\w+).* -- ", fixtures, re.MULTILINE)},
    }


def write(root: Path) -> None:
    """Write what is public in the version that this process imports, which is in the folder `root`.

    What was public before stays so, although old ways are in no `__all__`.
    """
    before = json.loads(SNAPSHOT.read_text())["names"]
    text = shown(root)
    found = {"names": names(documented(text) | importable(before), text)}
    for part in PARTS[1:]:
        with tempfile.TemporaryDirectory() as folder:
            found[part] = today(part, Path(folder), ())
    SNAPSHOT.write_text(json.dumps(found, indent=1, sort_keys=True) + "\n")


def main() -> None:
    """Describe the last released version, in a process that imports it in the place of today's."""
    with tempfile.TemporaryDirectory() as folder:
        unpack(RELEASED[-1], Path(folder), *PACKAGES, "README.md", "docs", "examples", "pyproject.toml")
        paths = {"PYTHONPATH": f"{folder}{os.pathsep}{ROOT}", "PYTHONSAFEPATH": "1", "POLITICS_INTERFACES": "127.0.0.1"}
        program = f"from pathlib import Path; from tests.released import public; public.write(Path({folder!r}))"
        command = [sys.executable, "-c", program]
        subprocess.run(command, cwd=folder, env=os.environ | paths, stdin=subprocess.DEVNULL, check=True)


if __name__ == "__main__":
    main()
