"""What the documentation says of commands, code and files is so."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from election.events import EventKind
from election.record import _FIELD_TYPES
from politics import cli
from politics.worker.token_worker import WorkerOptions
from tests.support import warm
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE

PAGES = [*sorted(ROOT.glob("*.md")), ROOT / "examples" / "README.md", *sorted(ROOT.glob("docs/*.md"))]
ATTACKS = ROOT / "tests/security/README.md"
EXAMPLES = [path for path in sorted(ROOT.glob("examples/**/*.py")) if "__main__" in path.read_text()]
COMMANDS: dict[str, Any] = {name: cli.load(name) for name in cli.COMMANDS}


def name_of(page: Path) -> str:
    """A page's path in the project."""
    return str(page.relative_to(ROOT))


def blocks(page: Path) -> Iterator[str]:
    """The Python code on a page."""
    yield from re.findall(r"^```python\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL)


def section(command: str) -> str:
    """What docs/cli.md says under the heading of a command."""
    found = re.search(rf"^## politics {command}\b.*?(?=^## |\Z)", (ROOT / "docs/cli.md").read_text(), re.M | re.S)
    assert found, f"docs/cli.md has no heading '## politics {command}'"
    return found[0]


def parameters(command: str) -> list[Any]:
    """The arguments and options of a command, and of the commands that it has."""
    found = COMMANDS[command]
    return [parameter for each in (found, *getattr(found, "commands", {}).values()) for parameter in each.params]


def options(command: str) -> set[str]:
    """The options of a command, as typed."""
    return {option for parameter in parameters(command) for option in parameter.opts if option.startswith("--")}


def test_no_command_ends_in_a_comment() -> None:
    """On macOS a shell into which you paste one takes the comment for arguments: zsh knows comments in files only."""
    command = re.compile(r"^ {4}(?:\$ )?(?:politics|make|pip|python3?|celery|memcached|sqlite3|export) .* # .*", re.M)
    assert {name_of(page): found for page in PAGES if (found := command.findall(page.read_text()))} == {}


@pytest.mark.parametrize("command", COMMANDS)
def test_every_option_and_argument_is_documented(command: str) -> None:
    """The section of a command names each of its options and arguments."""
    text = section(command)
    missing = [option for option in options(command) - {"--help"} if f"`{option}" not in text]
    arguments = [p.metavar.strip("[].") for p in parameters(command) if p.param_type_name == "argument"]
    place = text if hasattr(COMMANDS[command], "commands") else text.splitlines()[0]
    missing += [argument for argument in arguments if argument not in place]
    assert missing == [], f"add these to the section '## politics {command}' of docs/cli.md: arguments to its heading"


@pytest.mark.parametrize("command", COMMANDS)
def test_every_documented_option_exists(command: str) -> None:
    """The tables of a command's section name no option that it does not have."""
    cells = re.findall(r"^\| (`--.*?) \|", section(command), re.MULTILINE)
    assert {option for cell in cells for option in re.findall(r"--[a-z-]+", cell)} <= options(command)


def test_every_documented_command_exists() -> None:
    """docs/cli.md has one heading for each command, and no other."""
    headings = re.findall(r"^## politics ([\w-]+)", (ROOT / "docs/cli.md").read_text(), re.MULTILINE)
    assert sorted(headings) == sorted(COMMANDS)


@pytest.mark.parametrize("command", COMMANDS)
def test_help_has_a_text_for_everything(command: str) -> None:
    """Each command and each of its parameters says what it is for."""
    told = COMMANDS[command].help.split("\n\n")[0]
    assert told == cli.COMMANDS[command][1], (
        "the docstring begins with the text in `COMMANDS` of politics/cli/__init__.py"
    )
    assert [parameter.name for parameter in parameters(command) if not parameter.help] == [], "give these a `help`"


@pytest.mark.parametrize("command", [name for name in COMMANDS if "| exit status |" in section(name)])
def test_help_has_each_exit_status(command: str) -> None:
    """The list at the end of a command's help has the statuses that docs/cli.md has."""
    table = section(command).partition("| exit status |")[2]
    documented = re.findall(r"^\| ([\dn, ]+) \|", table, re.MULTILINE)
    told = re.findall(r"^  (\d+|n) ", COMMANDS[command].epilog, re.MULTILINE)
    assert sorted(told) == sorted(status for cell in documented for status in cell.split(", "))


def test_a_command_for_cron_names_its_store() -> None:
    """Without one, a line that is copied to several machines runs on each of them."""
    texts = [*PAGES, *ROOT.glob("politics/**/*.py"), *ROOT.glob("examples/**/*.py")]
    lines = [line for path in texts for line in path.read_text().splitlines()]
    meant = [line for line in lines if re.search(r"politics lock .*--(once-per|hold) .* -- ", line)]
    assert len(meant) >= 3
    assert [line for line in meant if not re.search(r" --(servers|store) ", line)] == []


def test_every_environment_variable_is_documented() -> None:
    """docs/cli.md names each variable that the packages read."""
    code = "".join(path.read_text() for package in ("politics", "election") for path in ROOT.glob(f"{package}/**/*.py"))
    variables = set(re.findall(r"environ(?:\.get\(|\[)[\"'](\w+)", code))
    assert "POLITICS_STORE" in variables
    text = (ROOT / "docs/cli.md").read_text()
    assert [variable for variable in variables if f"`{variable}`" not in text] == []


def test_every_event_is_documented() -> None:
    """docs/monitoring.md has one row for each kind of event, and for nothing else."""
    table = (ROOT / "docs/monitoring.md").read_text().partition("| event | fields")[2].partition("\n\n")[0]
    named = [name for row in table.splitlines() for name in re.findall(r"`(\w+)`", row.split("|")[1])]
    assert len(named) == len({*named})
    assert {*named} ^ {*map(str, EventKind)} == set(), "these are only in the table, or only in EventKind"


def test_every_field_of_the_record_is_in_the_design() -> None:
    """docs/design.md has a row for each field that is written into a cell, and for nothing else."""
    table = (ROOT / "docs/design.md").read_text().partition("## The record")[2].partition("## ")[0]
    named = {name for row in re.findall(r"^\| (`.*?) \|", table, re.M) for name in re.findall(r"`(\w+)`", row)}
    assert named ^ {"v", *_FIELD_TYPES} == set(), "these are only in the table, or only in election/record.py"


def test_every_setting_of_a_worker_is_documented() -> None:
    """The pages on daemons and schedules name each option of a `TokenWorker`."""
    text = "".join((ROOT / page).read_text() for page in ("docs/token-worker.md", "docs/schedules.md"))
    rows = "".join(re.findall(r"^\| (`.*?) \|", text, re.M))
    missing = [name for name in WorkerOptions.__annotations__ if not re.search(rf"`{name}\b", rows)]
    assert missing == [], "add them to the table of settings in docs/token-worker.md"


RUNNER = """
import glob, runpy, sys
for name in list(sys.modules):
    if name.partition(".")[0] in ("politics", "election", "discovery"):
        del sys.modules[name]  # a page has to import what it uses
for block in sorted(glob.glob("*")):
    runpy.run_path(block, run_name="documentation")
"""


@pytest.mark.parametrize("page", [page for page in PAGES if any(blocks(page))], ids=name_of)
def test_python_on_a_page_runs(page: Path, tmp_path: Path) -> None:
    """Each block runs as it stands, in a module of its own; what it starts under `__main__` is not started."""
    for number, code in enumerate(blocks(page), 1):
        (tmp_path / f"block {number:03}.py").write_text(code)
    command = [sys.executable, "-c", RUNNER]
    done = warm.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 0, done.stderr


def anchors(page: Path) -> set[str]:
    """The anchors of a page's headings."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", [*PAGES, ATTACKS], ids=name_of)
def test_relative_links_lead_somewhere(page: Path) -> None:
    """Each linked file exists, and each linked heading."""
    dead = []
    for link in re.findall(r"\]\(([^)\s]+)\)", page.read_text()):
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        if "://" not in link and (not target.exists() or (anchor and anchor not in anchors(target))):
            dead.append(link)
    assert dead == []


def test_every_page_can_be_found() -> None:
    """Every page is in the site's navigation, and the README lists every section."""
    site, readme = (ROOT / "mkdocs.yml").read_text(), (ROOT / "README.md").read_text()
    assert [page for page in map(name_of, PAGES) if page not in site.split()] == []
    sections = re.findall(r"^  - ([A-Z][\w ]+):$", site, re.MULTILINE)
    assert sections == re.findall(r"^\| ([\w ]+) \| \[", readme, re.MULTILINE) != []


@pytest.mark.parametrize("page", PAGES, ids=name_of)
def test_make_targets_on_a_page_exist(page: Path) -> None:
    """Each `make` command that a page shows is a target of the Makefile."""
    targets = set(re.findall(r"^([a-z]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    assert set(re.findall(r"^ {4}make ([a-z]+)", page.read_text(), re.MULTILINE)) <= targets


def test_the_layout_in_the_design_exists() -> None:
    """docs/design.md lists no file that is not there."""
    text = (ROOT / "docs/design.md").read_text().split("## Layout")[1].split("## ")[0]
    package, listed = "", []
    for indent, name in re.findall(r"^ {4}(  )?([\w.]+(?:/|\.py)) ", text.replace("/\n", "/ \n"), re.MULTILINE):
        package = package if indent else name
        listed.append(package + name if indent else name)
    assert "election/rules.py" in listed
    assert [path for path in listed if not (ROOT / path).exists()] == []


@pytest.mark.parametrize("example", EXAMPLES, ids=name_of)
def test_every_example_is_run_and_listed(example: Path) -> None:
    """A test runs each example, and the list of examples links it."""
    assert any(runs(example, path.read_text()) for path in ROOT.glob("tests/integration/examples/test_*examples.py"))
    assert f"]({example.relative_to(ROOT / 'examples')})" in (ROOT / "examples/README.md").read_text()


def runs(example: Path, test: str) -> bool:
    """Whether the text of a test names the example, with its folder or beside it."""
    folder, name = example.parent.name, rf'"{example.stem}(\.py)?"'
    return f'"{folder}/{example.stem}"' in test or (f'"{folder}"' in test and re.search(name, test) is not None)


def test_each_test_that_the_list_of_attacks_names_exists() -> None:
    """What tests/security/README.md says to be tested is."""
    named = set(re.findall(r"`(test_\w+)`", ATTACKS.read_text()))
    tests = "".join(path.read_text() for path in ROOT.glob("tests/**/test_*.py"))
    assert len(named) > 20
    assert {name for name in named if f"def {name}(" not in tests} == set()
