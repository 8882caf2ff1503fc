"""Fail `make coverage` if the quick tests miss too many branches of a module that needs no server."""

import json
import sys
from pathlib import Path

from tests.support.pure_modules import PURE

FLOOR_PERCENT = 90
SAFETY_MODULES = {Path("discovery/remote/access/handshake.py"), Path("election/crash_marks.py")}
"""These do I/O, so they are not in `PURE`, but a socket pair or a temporary directory is enough to test them."""


def main(report: Path) -> int:
    """Print the totals and the modules below the floor. Return the exit status."""
    measured = json.loads(report.read_text())
    totals = measured["totals"]
    print(f"lines: {totals['covered_lines'] / totals['num_statements']:.1%}")
    print(f"branches: {totals['covered_branches'] / totals['num_branches']:.1%}")
    status = 0
    for module in sorted(PURE | SAFETY_MODULES):
        summary = measured["files"][str(module)]["summary"]
        covered, branches = summary["covered_branches"], summary["num_branches"]
        if branches and 100 * covered <= FLOOR_PERCENT * branches:
            print(f"{module}: {covered} of {branches} branches; the quick tests must cover over {FLOOR_PERCENT}%")
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
