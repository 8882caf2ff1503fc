"""The manual's Python snippets pass mypy, and mypy notices a name that `politics` does not export."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import ROOT
from tests.support.readme import FILES

PAGES = [ROOT / "README.md", *sorted(ROOT.glob("docs/*.md"))]
HEADER = "# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-decorators"
"""A snippet may omit annotations, but its body is still checked. As flags, these would invalidate mypy's cache."""


@pytest.mark.timeout(600)  # without a cache, mypy also reads every library that the snippets import
def test_snippets_pass_mypy(tmp_path: Path) -> None:
    for page in PAGES:
        text = page.read_text()
        for block in re.finditer(r"^```python\n(.*?)^```$", text, re.MULTILINE | re.DOTALL):
            line = text.count("\n", 0, block.start(1))
            padded = HEADER + "\n" * line + block[1]  # errors then have the page's line numbers
            if "from django" in block[1]:  # Django has no type annotations, so its classes are `Any`
                padded = padded.replace(HEADER, f"{HEADER}, allow-subclassing-any")
            (tmp_path / f"{page.stem.replace('-', '_')}_{line}.py").write_text(padded)
    assert len([*tmp_path.iterdir()]) > 40
    shutil.copy(ROOT / "examples/web/fastapi_shop.py", tmp_path)  # the testing guide imports it
    (tmp_path / "billing.py").write_text(FILES["billing.py"])  # the README's gunicorn.conf.py imports it
    (tmp_path / "unknown_name.py").write_text("from politics import ServiceNotFund\n")

    command = [sys.executable, "-m", "mypy", *sorted(map(str, tmp_path.glob("*.py")))]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)

    errors = [line for line in done.stdout.splitlines() if ": error:" in line]
    assert [line for line in errors if "unknown_name.py" not in line] == []
    assert "ServiceNotFund" in done.stdout, done.stderr
