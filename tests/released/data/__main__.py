"""Regenerate the samples of the given releases (default: all) by running their `write.py` on the released packages.

This is rarely needed, because the samples stand for data that users already have. Add a new directory for each new
format. The scripts need the dependencies of their release, such as Pyro5.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.released import RELEASED, unpack

DATA = Path(__file__).parent
INHERITED = {release: RELEASED[1:position] for position, release in enumerate(RELEASED)}
"""Earlier releases whose `write.py` runs first, because a release still writes their formats."""
MOVED_HELPERS = {
    "tests.memcached": "tests.support.servers.memcached",
    "tests.mysql_server": "tests.support.servers.mysql",
    "tests.waiting": "tests.support.waiting",
}
"""Test modules that an inherited `write.py` imports, and where later releases have them."""

if __name__ == "__main__":
    for release in sys.argv[1:] or RELEASED:
        with tempfile.TemporaryDirectory() as place:
            packages = unpack(release, Path(place, "packages"), "politics", "election", "discovery", "tests")
            folder = Path(place, "data")
            folder.mkdir()
            env = os.environ | {"PYTHONPATH": str(packages), "POLITICS_INTERFACES": "127.0.0.1"}
            for author in (*INHERITED[release], release):
                script = (DATA / author / "write.py").read_text()
                for old, new in MOVED_HELPERS.items() if author != release else ():
                    script = script.replace(old, new)
                (folder / "write.py").write_text(script)
                subprocess.run([sys.executable, "write.py"], cwd=folder, env=env, check=True)
            shutil.rmtree(folder / "__pycache__", ignore_errors=True)
            shutil.rmtree(DATA / release)  # some names differ in each run
            shutil.copytree(folder, DATA / release)
