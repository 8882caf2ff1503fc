"""What is built for a package index: complete metadata, and a README whose links lead somewhere."""

import email
import email.message
import importlib.metadata
import importlib.util
import os
import re
import shlex
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement

import politics
from election.stores.install_hints import install_command
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE
from tests.tools.minimum import DEVELOPMENT_EXTRAS, constraints


def metadata(folder: Path, **environment: str) -> email.message.Message:
    """Build a wheel into a folder; what it says of itself."""
    command = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(folder)]
    built = subprocess.run(
        command, cwd=ROOT, env=os.environ | environment, capture_output=True, text=True, timeout=DEADLINE
    )
    assert built.returncode == 0, built.stderr
    (wheel,) = folder.glob("*.whl")
    with zipfile.ZipFile(wheel) as files:
        packed = set(files.namelist())
        assert {f"{package}/py.typed" for package in ("politics", "election", "discovery")} <= packed
        assert "politics/ops/dashboard/page/page.js" in packed
        assert not any(name.startswith(("tests", "docs", "examples")) for name in packed)
        return email.message_from_bytes(files.read(f"politics-{politics.__version__}.dist-info/METADATA"))


def links(described: email.message.Message) -> list[str]:
    """The targets of the links in the description."""
    return re.findall(r"\]\(([^)]*)\)", described.get_payload())


def test_without_an_address_nothing_is_linked(tmp_path: Path) -> None:
    """No link is dead, since files are named and not linked; no URL is made up."""
    described = metadata(tmp_path, POLITICS_URL="")
    assert links(described) == []
    assert "docs/leases.md" in described.get_payload()
    assert described.get_all("Project-URL") is None
    assert described["Version"] == politics.__version__


def test_with_an_address_each_link_is_whole(tmp_path: Path) -> None:
    """Each leads to a file of the project under that address, and so do the project's URLs."""
    base = "https://example.org/politics/tree/main"
    described = metadata(tmp_path, POLITICS_URL=f"{base}/")
    found = [*links(described), *(text.partition(", ")[2] for text in described.get_all("Project-URL") or [])]
    assert len(found) > 10
    for link in found:
        assert link.startswith(base)
        assert (ROOT / link.removeprefix(base).lstrip("/").partition("#")[0]).exists()


def test_each_dependency_has_a_lowest_version() -> None:
    """`make minimum` installs exactly these."""
    pinned = list(constraints())
    assert {line.partition("==")[0] for line in pinned} >= {"typer", "redis", "starlette", "uvicorn"}
    assert all(re.fullmatch(r"[\w-]+==\d+(\.\d+)*", line) for line in pinned)


def test_the_extra_that_is_promised_exists() -> None:
    """The installation page lists every user-facing extra, and the guides install them from a checkout."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    listed = (ROOT / "docs/installation.md").read_text().partition("## Extras")[2]
    for extra in project["optional-dependencies"].keys() - DEVELOPMENT_EXTRAS:
        assert f"`{extra}`" in listed
    for extra, other in {"metrics": "monitoring", "celery": "recipes", "amqp": "rabbitmq", "jobs": "jobs"}.items():
        assert extra in project["optional-dependencies"]
        assert f"pip install '.[{extra}]'" in (ROOT / f"docs/{other}.md").read_text()
    for page in [ROOT / "README.md", *ROOT.glob("docs/*.md"), *ROOT.glob("politics/**/*.py")]:
        assert not re.search(r"pip install '?politics(?!\[[\w,]+\] @ git\+)", page.read_text()), page


def test_a_page_names_libraries_that_anybody_can_install() -> None:
    """Most of those who read it have no checkout of the project."""
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert shlex.join(["pip", "install", *extras["dashboard"]]) in (ROOT / "docs/dashboard.md").read_text()
    (celery,) = extras["celery"]
    assert f"pip install '{celery.replace('>', '[redis]>')}'" in (ROOT / "docs/recipes.md").read_text()


def test_a_missing_library_is_named_as_pyproject_has_it() -> None:
    """So the command works wherever we came from, and no second list of libraries gets old."""
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    for extra in extras.keys() - DEVELOPMENT_EXTRAS:
        command, _, libraries = install_command(extra).partition(" install ")
        assert command.endswith("pip")
        assert set(map(Requirement, shlex.split(libraries))) == set(map(Requirement, extras[extra]))


def test_a_library_is_installed_where_we_are(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """cron runs us from an environment that is not activated, and uv makes environments without pip."""
    own = Path(sys.executable).parent
    found = []
    for path, module in (own, "pip"), (tmp_path, "pip"), (tmp_path, ""):
        monkeypatch.setenv("PATH", str(path))
        with monkeypatch.context() as patch:
            if not module:
                patch.setattr(importlib.util, "find_spec", lambda _: None)
            found.append(install_command("redis").partition(" 'redis")[0])
    assert found == [
        "pip install",
        f"{sys.executable} -m pip install",
        f"uv pip install --python {sys.executable}",
    ]


def test_a_checkout_that_was_never_installed_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """By its path, since nobody works in its folder."""

    def unknown(_: str) -> None:
        raise importlib.metadata.PackageNotFoundError

    monkeypatch.setattr(importlib.metadata, "requires", unknown)
    assert shlex.split(install_command("redis"))[-1] == f"{ROOT}[redis]"


@pytest.mark.parametrize("target", ["check", "docs", "minimum", "pythons", "release", "test"])
def test_continuous_integration_runs_it(target: str) -> None:
    """The checks, the lowest versions, the package as its users install it, and every test."""
    assert re.search(rf"^make {target}\b", (ROOT / ".ci/run").read_text(), re.MULTILINE)
