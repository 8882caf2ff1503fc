"""Process-wide objects."""

import subprocess
import sys

from tests.support.waiting import DEADLINE

FORKING = """
import os
from discovery.remote import default_server
parent = default_server()
if not os.fork():
    print(default_server() is parent, default_server() is default_server(), flush=True)
    os._exit(0)
os.wait()
print(default_server() is parent)
"""


def test_forked_child_gets_its_own_default_server():
    output = subprocess.check_output([sys.executable, "-c", FORKING], text=True, timeout=DEADLINE)
    assert output.splitlines() == ["False True", "True"]
