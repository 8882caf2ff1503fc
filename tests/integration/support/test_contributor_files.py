"""The forge's workflows are valid, and call targets that exist."""

import re
import subprocess
import sys

import pytest
import yaml

from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE


@pytest.mark.parametrize("name", ["ci.yml", "nightly.yml"])
def test_workflow_matches_its_schema_and_the_makefile(name):
    path = ROOT / ".github/workflows" / name
    command = [sys.executable, "-m", "check_jsonschema", "--builtin-schema", "vendor.github-workflows", path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 0, done.stdout

    called = set(re.findall(r"run: make ([a-z-]+)", path.read_text()))
    for job in yaml.safe_load(path.read_text())["jobs"].values():
        called.update(job.get("strategy", {}).get("matrix", {}).get("target", ()))
    assert called
    assert called <= set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
