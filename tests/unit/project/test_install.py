"""`make test` installs memcached although another process is using apt. A script stands in for apt-get."""

import subprocess

import pytest

from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE

APT_GET = """#!/bin/sh
echo "$1" >> calls
[ -e "failed-$1" ] && exit 0
touch "failed-$1"
echo "E: $ERROR" >&2
exit 100
"""


@pytest.mark.parametrize(
    ("error", "status", "calls"),
    [
        ("Could not get lock /var/lib/apt/lists/lock", 0, ["update", "update", "install", "install"]),
        ("Unable to locate package memcached", 1, ["update", "install"]),
    ],
)
def test_apt_is_repeated_only_while_it_is_locked(tmp_path, error, status, calls):
    for name, script in {"apt-get": APT_GET, "sudo": '#!/bin/sh\nexec "$@"', "sleep": "#!/bin/sh"}.items():
        (tmp_path / name).write_text(script)
        (tmp_path / name).chmod(0o755)
    command = ["sh", ROOT / "tests/tools/install_with_apt.sh", "memcached"]
    env = {"PATH": f"{tmp_path}:/usr/bin:/bin", "ERROR": error}
    ended = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=DEADLINE)
    assert ended.returncode == status
    assert (tmp_path / "calls").read_text().split() == calls
    assert (error in ended.stderr) == bool(status)
