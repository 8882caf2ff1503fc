"""The wheel's metadata, the extras and the installation instructions are consistent."""

import email
import email.message
import itertools
import os
import re
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

import politics
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE
from tests.tools.release import DEVELOPMENT_EXTRAS, PROJECT

pytestmark = pytest.mark.slow


def metadata(folder: Path, **environment: str) -> email.message.Message:
    """Build a wheel into `folder`, check its contents, and return its metadata."""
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


def links(message: email.message.Message) -> list[str]:
    """Return the link targets in the long description."""
    return re.findall(r"\]\(([^)]*)\)", message.get_payload())


def test_description_has_no_links_without_a_project_url(tmp_path: Path) -> None:
    message = metadata(tmp_path, POLITICS_URL="")
    assert links(message) == []
    assert "docs/leases.md" in message.get_payload()
    assert message.get_all("Project-URL") is None
    assert message["Version"] == politics.__version__


def test_links_point_to_project_files_under_the_project_url(tmp_path: Path) -> None:
    base = "https://example.com/politics/tree/main"
    message = metadata(tmp_path, POLITICS_URL=f"{base}/")
    found = [*links(message), *(text.partition(", ")[2] for text in message.get_all("Project-URL") or [])]
    assert len(found) > 10
    for link in found:
        assert link.startswith(base)
        assert (ROOT / link.removeprefix(base).lstrip("/").partition("#")[0]).exists()


def test_every_dependency_has_a_lower_bound() -> None:
    for requirement in itertools.chain(PROJECT["dependencies"], *PROJECT["optional-dependencies"].values()):
        assert re.fullmatch(r"politics\[[\w,]+\]|[\w-]+(\[[\w,]+\])?[>=]=[\d.]+(b\d+)?(,<\d+)?", requirement)


def test_extras_are_documented_and_installed_from_a_checkout() -> None:
    listed = (ROOT / "docs/installation.md").read_text().partition("## Extras")[2]
    for extra in PROJECT["optional-dependencies"].keys() - DEVELOPMENT_EXTRAS:
        assert f"`{extra}`" in listed
    for page in [ROOT / "README.md", *ROOT.glob("docs/*.md"), *ROOT.glob("politics/**/*.py")]:
        assert not re.search(r"pip install '?politics(?!\[[\w,]+\] @ git\+)", page.read_text()), page


def test_guides_name_their_extras() -> None:
    """In the reader's project, `pip install '.[extra]'` would install the reader's own application."""
    extras = PROJECT["optional-dependencies"]
    guides = {"metrics": "monitoring", "amqp": "rabbitmq", "jobs": "jobs", "dashboard": "monitoring"}
    for extra, guide in guides.items():
        assert extra in extras
        words = (ROOT / f"docs/{guide}.md").read_text().split()
        assert f"`{extra}` [extra](installation.md#extras)" in " ".join(words)
    assert [page.name for page in ROOT.glob("docs/*.md") if "pip install '.[" in page.read_text()] == [
        "installation.md"
    ]
    (celery,) = extras["celery"]
    assert f"pip install '{celery.replace('>', '[redis]>')}'" in (ROOT / "docs/recipes.md").read_text()


@pytest.mark.parametrize(
    ("script", "targets"),
    [
        ("run", "chaos check kubernetes simulate test test-all"),
        ("nightly", "bench-tiny chaos conda docs fuzz mysql release simulate stranger test-all"),
    ],
)
def test_ci_runs_the_make_targets(script: str, targets: str) -> None:
    called = re.findall(r"^ *stage [\w -]*?make ([\w-]+)", (ROOT / ".ci" / script).read_text(), re.MULTILINE)
    assert set(targets.split()) <= set(called)
