"""Programs on another system, imitated: our packages see a Python without what that system lacks.

This is no test on that system. Only names are missing, of modules and not of their classes. What is there does what it
does here: files, their names and their locks, processes, signals, sockets and the clock. The standard library and the
libraries of others see this system as it is.
"""

import ast
import importlib.util
import json
import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from pathlib import Path
from types import SimpleNamespace

from tests.support.processes import run

IMITATED = Path(__file__).parent / "platform_site"
HAS = {
    "win32": {
        "os.name": "nt",
        "signal.SIGBREAK": 21,
        "signal.CTRL_BREAK_EVENT": 21,  # which other processes get as SIGBREAK
        "subprocess.CREATE_NEW_PROCESS_GROUP": 0,
    }
}
"""What is there and not here, or has another value, as far as our packages ask for it."""


@cache
def lacks(platform: str) -> Sequence[str]:
    """Return all modules of the standard library that `platform` lacks, and the names that other modules lack there.

    This is what the type checker mypy knows. Its list is held against the real Python of each system: see
    https://github.com/python/typeshed/blob/main/CONTRIBUTING.md
    """
    found = list[str]()
    package = importlib.util.find_spec("mypy")
    assert package is not None
    stubs = Path(str(package.origin)).parent / "typeshed" / "stdlib"
    for stub in stubs.rglob("*.pyi"):
        module = ".".join(stub.relative_to(stubs).with_suffix("").parts).removesuffix(".__init__")
        text = stub.read_text()
        if "sys.platform" in text:
            body = ast.parse(text).body
            here, there = _names(body, sys.platform), _names(body, platform)
            if here and not there:
                found.append(module)
            else:
                found += (f"{module}.{name}" for name in sorted(here - there))
    return found


def _names(body: Iterable[ast.stmt], platform: str) -> set[str]:
    """Return what a stub defines on a platform for the Python that runs."""
    found = set[str]()
    for node in body:
        match node:
            case ast.If():
                system = SimpleNamespace(platform=platform, version_info=sys.version_info)
                holds = eval(ast.unparse(node.test), {"sys": system, "TYPE_CHECKING": True})
                found |= _names(node.body if holds else node.orelse, platform)
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                found.add(node.name)
            case ast.Assign(targets=[ast.Name(name)]) | ast.AnnAssign(target=ast.Name(name)):
                found.add(name)
            case ast.ImportFrom():
                found |= {each.name for each in node.names if each.asname == each.name}
    return found


def elsewhere(platform: str) -> dict[str, str]:
    """Return environment variables. A Python that gets them, and all that it starts, runs as on another system.

    Args:
        platform: What `sys.platform` says there.
    """
    has = {"sys.platform": platform, **HAS.get(platform, {})}
    path = os.pathsep.join(filter(None, (str(IMITATED), os.environ.get("PYTHONPATH"))))
    return {"IMITATED_SYSTEM": json.dumps([lacks(platform), has]), "PYTHONPATH": path}


def run_elsewhere(platform: str, program: str, cwd: Path, env: Mapping[str, str] | None = None) -> str:
    """Run the source of a program as on another system, and return what it printed.

    Args:
        platform: As for `elsewhere`.
        program: The program.
        cwd: The folder in which it runs.
        env: Environment variables, beside those of the tests.

    Raises:
        AssertionError: it has failed; the message has all that it said.
    """
    variables = {**os.environ, **elsewhere(platform), **(env or {})}
    return run(sys.executable, "-c", program, cwd=cwd, env=variables)
