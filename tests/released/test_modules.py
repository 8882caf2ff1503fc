"""Every module path up to 0.4.0 still imports, with every name in its `__all__`.

Do not add to `modules.json`: undocumented paths are internal, and `public.json` has the documented ones.
"""

import json
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.waiting import DEADLINE

MODULES = json.loads(Path(__file__).with_name("modules.json").read_text())
IMPORT_ALL = """
import importlib, json, sys
for path, names in json.load(sys.stdin).items():
    module = importlib.import_module(path)
    for name in names:
        getattr(module, name)
files = [module.__file__ for module in {*sys.modules.values()} if getattr(module, "__file__", None)]
ours = [file for file in files if file.startswith(sys.argv[1])]
assert len(ours) == len(set(ours)) > 200, "a module was loaded twice"
"""


def test_every_released_module_and_exported_name_imports():
    root = Path(__file__).parents[2]
    packages = tuple(str(root / package) for package in ("politics", "election", "discovery"))
    command = [sys.executable, "-c", IMPORT_ALL.replace("sys.argv[1]", repr(packages))]
    done = subprocess.run(command, input=json.dumps(MODULES), capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 0, done.stderr


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_pickles_name_classes_by_paths_that_old_and_new_releases_share():
    from politics import Peer, Scheduler

    assert pickle.loads(b"cpolitics.worker.scheduler\nScheduler\n.") is Scheduler
    assert pickle.loads(b"cpolitics.group.peers\nPeer\n.") is Peer
    for moved in (Peer, Scheduler):
        assert pickle.dumps(moved, 0).startswith(b"cpolitics\n")
