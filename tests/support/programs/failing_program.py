"""A job whose program fails, in a module that the process of an isolated run imports quickly."""

import os
import subprocess

COMPLAINT = "no space left for the dump"
PASSWORD = "hunter2"


def run_program() -> None:
    """Run a program whose error output is in neither its command line nor the source that a traceback quotes."""
    variables = os.environ | {"OUTPUT": f"opened postgresql://app:{PASSWORD}@localhost\n{COMPLAINT}"}
    subprocess.run(["sh", "-c", 'echo "$OUTPUT" >&2; exit 1'], env=variables, check=True, capture_output=True)
