"""Every module has its room, imports run one way, pure modules stay pure, and each foreign library has one door."""

import ast
import re
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

import discovery
import election
import politics
from election.stores import ADAPTERS
from tests.support.processes import ROOT

PACKAGES = ("politics", "election", "discovery")
MODULES = sorted(path.relative_to(ROOT) for package in PACKAGES for path in (ROOT / package).rglob("*.py"))
NAMES = {".".join(module.with_suffix("").parts).removesuffix(".__init__"): module for module in MODULES}
ROOMS = {  # each room, a folder or a file, and the rooms of its own package that it may import, itself aside
    "election/__init__": "election election/stores election/locks",
    "election": "",
    "election/stores": "election",
    "election/locks": "election election/stores",
    "election/testing": "election",
    "discovery/__init__": "discovery/beacon discovery/errors discovery/tuples discovery/remote discovery/rings "
    "discovery/registry",
    "discovery/errors": "",
    "discovery/interfaces": "",
    "discovery/addresses": "discovery/interfaces",
    "discovery/signals": "",
    "discovery/beacon": "discovery/errors discovery/addresses discovery/interfaces",
    "discovery/board": "discovery/errors discovery/beacon",
    "discovery/tuples": "discovery/errors",
    "discovery/patterns": "discovery/errors",
    "discovery/remote": "discovery/errors discovery/addresses discovery/patterns",
    "discovery/rings": "discovery/errors discovery/addresses discovery/patterns discovery/beacon discovery/tuples "
    "discovery/remote",
    "discovery/registry": "discovery/errors discovery/addresses discovery/signals discovery/beacon discovery/board "
    "discovery/tuples discovery/remote discovery/rings",
    "politics/__init__": "politics/neighbours politics/worker politics/peers politics/leading politics/sharing "
    "politics/sharding",
    "politics/__main__": "politics/cli",
    "politics/neighbours": "",
    "politics/settings": "",
    "politics/metrics": "",
    "politics/ops/command": "politics/settings",
    "politics/peers": "politics/settings",
    "politics/worker": "politics/settings politics/peers",
    "politics/leading": "politics/settings politics/worker",
    "politics/sharding": "politics/settings politics/peers politics/worker",
    "politics/sharing": "politics/settings politics/peers politics/worker politics/leading",
    "politics/integrations": "politics/settings politics/worker politics/leading",
    "politics/jobs": "politics/settings politics/worker",
    "politics/ops/doctor": "politics/settings politics/peers politics/worker",
    "politics/ops/overview": "politics/settings politics/peers politics/worker politics/sharding politics/sharing",
    "politics/ops/dashboard": "politics/settings politics/peers politics/worker politics/jobs politics/ops/overview",
    "politics/testing": "politics/worker politics/sharding politics/sharing",
    "politics/pytest_plugin": "politics/testing",
    "politics/cli": "politics/__init__ politics/settings politics/metrics politics/ops/command "
    "politics/peers politics/worker politics/leading politics/sharing politics/sharding politics/ops/doctor politics/jobs "
    "politics/ops/overview politics/ops/dashboard",
}
MOVED = {  # modules of the first release, and the room that has their names today
    Path(folder, f"{name}.py"): home
    for folder, home, names in (
        ("discovery", "discovery/remote", "client encoding security server shelf wire"),
        ("discovery", "discovery/registry", "distributed finder loan offer url view"),
        ("discovery", "discovery/rings", "registration remotespace ring"),
        ("discovery", "discovery/tuples", "entry template tuplespace waiting"),
        ("election", "election", "keeper"),
        ("politics", "politics/__init__", "peers term token_worker"),
    )
    for name in names.split()
}
ROOMS |= {module.with_suffix("").as_posix(): home for module, home in MOVED.items()}
PURE = {
    Path(name)
    for name in ("election/lease.py", "election/record.py", "election/rules.py", "election/locks/rules.py",
                 "election/durations.py",
                 "election/stores/etcd/generation.py",
                 "election/stores/etcd/operations.py",
                 "election/stores/quorum/rules.py", "election/stores/quorum/cells.py", "politics/worker/slots.py",
                 "politics/worker/cron/schedule.py", "politics/worker/cron/pitfalls.py", "politics/worker/cron/ticks.py",
                 "politics/ops/doctor/findings.py", "politics/ops/doctor/clocks.py", "politics/ops/doctor/servers.py",
                 "politics/ops/doctor/quorums.py", "politics/ops/doctor/host.py", "politics/ops/doctor/network.py",
                 "politics/peers/peer.py",
                 "politics/ops/overview/summaries.py", "politics/ops/overview/timeline.py", "politics/ops/overview/incidents.py",
                 "politics/worker/attempts.py",
                 "politics/ops/command/leases.py", "politics/sharing/progress.py", "politics/sharing/assignment_table.py",
                 "politics/sharding/balance.py", "politics/sharing/feeds/streaming_table.py",
                 "politics/sharing/feeds/position.py", "politics/sharing/feeds/attempts.py",
                 "politics/integrations/beat_record.py",
                 "discovery/tuples/template.py", "discovery/tuples/index.py", "discovery/tuples/deadlines.py",
                 "discovery/tuples/state.py", "discovery/registry/url.py", "discovery/beacon/format.py",
                 "discovery/beacon/timing.py", "discovery/board/cells.py",
                 "discovery/remote/address.py", "discovery/remote/protocol.py")
}  # fmt: skip
ERRORS = {Path(f"{package}/errors.py") for package in PACKAGES}
DOORS = {
    "zeroconf": "discovery/beacon/responder.py",
    "prometheus_client": "politics/metrics.py",
    "pytest": "politics/pytest_plugin.py",
    "regex": "discovery/safe_regex.py",
    "cronsim": "politics/worker/cron/schedule.py",
    "apscheduler": "politics/integrations/apscheduler.py",
    "celery": "politics/integrations/celery.py",
    "kombu": "politics/integrations/amqp.py",
    "psycopg": "election/stores/postgresql/session.py",
    "pymysql": "election/stores/mysql/session.py",
    "redis": "election/stores/redis/register.py",
    "etcd3gw": "election/stores/etcd/connection.py",
    "kazoo": "election/stores/zookeeper/connection.py",
    "starlette": "politics/ops/dashboard/app.py",
    "uvicorn": "politics/ops/dashboard/server.py",
}
SHARED = {  # what a package may import of the other two; `politics` may import everything
    "election": set[str](),
    "discovery": {"election/clock.py", "election/runtime/forks.py", "election/runtime/greenlets.py", "election/runtime/lazy_imports.py",
                  "election/durations.py", "election/retries.py",
                  # A board is kept in the store of the leases.
                  "election/errors.py", "election/record.py", "election/register.py", "election/stores/__init__.py",
                  "politics/name_clash.py"},
}  # fmt: skip

pytestmark = pytest.mark.one_process("architecture")  # one process reads all modules, once


@cache
def tree(module: Path) -> ast.Module:
    """The module, parsed."""
    return ast.parse((ROOT / module).read_text())


@cache
def imports(module: Path) -> set[str]:
    """The full names of what a module imports, wherever in it: in a function and under `TYPE_CHECKING` too."""
    names = set()
    statements = list[ast.AST]([tree(module)])
    for node in statements:  # an import is a statement: to walk through all expressions too takes five times as long
        for block in ("body", "orelse", "handlers", "finalbody", "cases"):
            statements += getattr(node, block, ())
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{module}: imports are absolute"
            names |= {f"{node.module}.{alias.name}" for alias in node.names}
    return names


def tops(module: Path) -> set[str]:
    """The same, without what comes after the first dot."""
    return {name.partition(".")[0] for name in imports(module)}


@cache
def ours(module: Path) -> set[Path]:
    """Which of our modules it imports by name: for a package its `__init__`, or the module that is imported from it."""
    found = (NAMES.get(name) or NAMES.get(name.rpartition(".")[0]) for name in imports(module))
    return {path for path in found if path is not None}


def room(module: Path) -> str:
    """The room that a module is in."""
    inner = Path(*module.parts[:2]).with_suffix("").as_posix()
    return inner if inner in ROOMS or len(module.parts) > 2 else module.parts[0]


def test_room() -> None:
    """Every module is in a room that has a name."""
    assert {str(module): room(module) for module in MODULES if room(module) not in ROOMS} == {}


def test_direction() -> None:
    """Packages import of each other what `SHARED` says, and rooms what `ROOMS` says."""
    wrong = dict[str, set[str]]()
    for module in MODULES:
        others = {other.as_posix() for other in ours(module) if other.parts[0] != module.parts[0]}
        if not others <= (shared := SHARED.get(module.parts[0], others)):
            wrong[str(module)] = others - shared
        imported = {room(other) for other in ours(module) if other.parts[0] == module.parts[0]}
        if not imported <= (allowed := {room(module), *ROOMS.get(room(module), "").split()}):
            wrong[str(module)] = imported - allowed
    assert wrong == {}


def test_the_rooms_are_ranked() -> None:
    """No two rooms may import each other, not even by way of a third."""
    TopologicalSorter({name: allowed.split() for name, allowed in ROOMS.items()}).prepare()


def test_no_circle() -> None:
    """No module imports itself by way of others, not even for types or within a function."""
    TopologicalSorter({module: ours(module) for module in MODULES}).prepare()


def test_moved_modules() -> None:
    """They lead to the names of today, have no code of their own, and are imported by none of ours."""
    allowed = (ast.Import, ast.ImportFrom, ast.Assign, ast.Expr)
    assert [str(module) for module in MOVED if not all(isinstance(node, allowed) for node in tree(module).body)] == []
    assert [str(module) for module in MODULES if ours(module) & MOVED.keys()] == []


@pytest.mark.parametrize("module", sorted(PURE), ids=str)
def test_purity(module: Path) -> None:
    """A pure module is there, gets its time as an argument, and imports nothing of ours but pure modules and errors."""
    assert module in MODULES
    assert not re.search(r"\b(now|utcnow|today)\(", (ROOT / module).read_text())  # what is wrong with datetime
    assert not tops(module) & {"time", "socket", "threading", "random", "os", "secrets", "uuid", "asyncio"}
    assert ours(module) <= PURE | ERRORS


def test_what_is_imported_by_a_name_in_a_text_is_imported_by_a_statement_too() -> None:
    """PyInstaller and its like bundle no other modules: a program in one file would miss its store."""
    named = {f"election.stores.{module}" for module in ADAPTERS.values()} | {*politics._HOMES.values()}
    named |= {*discovery._HOMES.values(), *election._HOMES.values()}
    doors = ("politics", "discovery", "election", "election/stores")
    imported = {
        ".".join(path.with_suffix("").parts).removesuffix(".__init__")
        for door in doors
        for path in ours(Path(door, "__init__.py"))
    }
    assert named - imported == set(), "import these under TYPE_CHECKING, in the `__init__.py` that names them in a text"


def test_doors() -> None:
    """Each foreign library is imported by one adapter only, which translates its errors."""
    used = {(name, module.as_posix()) for module in MODULES for name in tops(module) & DOORS.keys()}
    assert used - DOORS.items() == set()


def test_nobody_uses_the_fakes() -> None:
    """The fakes are for tests: no other module imports them, but what offers them to pytest."""
    others = [module for module in MODULES if "testing" not in module.as_posix() and module.stem != "pytest_plugin"]
    assert [str(module) for module in others if any("testing" in name for name in imports(module))] == []


def test_every_module_says_what_it_is_for() -> None:
    """It begins with a docstring."""
    assert [str(module) for module in MODULES if not ast.get_docstring(tree(module))] == []
