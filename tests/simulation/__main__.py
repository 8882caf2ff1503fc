"""Starts `long_run.py`. The pool's functions cannot be here: its processes do not import a package's `__main__`."""

import sys

from tests.simulation.long_run import main

main(int(sys.argv[1]), int(sys.argv[2]))
