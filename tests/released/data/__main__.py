"""Regenerate the samples of the given releases (default: all) by running their `write.py` on the released packages.

This is rarely needed, because the samples stand for data that users already have. Add a new directory for each new
format. The scripts need the dependencies of their release, such as Pyro5.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from collections import ChainMap
from pathlib import Path

from tests.released import RELEASED, releases_from, unpack

DATA = Path(__file__).parent
INHERITED = {release: RELEASED[1:position] for position, release in enumerate(RELEASED)}
"""Earlier releases whose `write.py` runs first, because a release still writes their formats."""
MOVED_HELPERS = {
    "tests.memcached": "tests.support.servers.memcached",
    "tests.mysql_server": "tests.support.servers.mysql",
    "tests.waiting": "tests.support.waiting",
}
"""Test modules that an inherited `write.py` imports, and where later releases have them."""
MOVED_MODULES = {
    "2.1.0": {
        "discovery.board": "discovery.store_announcements",
        "politics.runtime.metadata": "politics.runtime.run.metadata",
    },
    "2.2.0": {"politics.worker.history.runs import history_key": "politics.worker.history.cell import history_key"},
}
"""The internal modules that an inherited `write.py` imports, by the release that has moved them."""


def inherited_script(author: str, release: str) -> str:
    """Return the `write.py` of an earlier release, with the imports that `release` needs."""
    script = (DATA / author / "write.py").read_text()
    moves = [moved for first, moved in MOVED_MODULES.items() if release in releases_from(first)]
    for old, new in ChainMap(MOVED_HELPERS, *moves).items():
        script = script.replace(old, new)
    return script


if __name__ == "__main__":
    for release in sys.argv[1:] or RELEASED:
        with tempfile.TemporaryDirectory() as place:
            packages = unpack(release, Path(place, "packages"), "politics", "election", "discovery", "tests")
            folder = Path(place, "data")
            folder.mkdir()
            env = os.environ | {"PYTHONPATH": str(packages), "POLITICS_INTERFACES": "127.0.0.1"}
            scripts = [inherited_script(author, release) for author in INHERITED[release]]
            for script in (*scripts, (DATA / release / "write.py").read_text()):
                (folder / "write.py").write_text(script)
                subprocess.run([sys.executable, "write.py"], cwd=folder, env=env, check=True)
            shutil.rmtree(folder / "__pycache__", ignore_errors=True)
            shutil.rmtree(DATA / release)  # some names differ in each run
            shutil.copytree(folder, DATA / release)
