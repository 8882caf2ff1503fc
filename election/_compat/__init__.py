"""Keeps the module paths and names of earlier releases working. Start at `tables.py`."""

import sys

from election._compat.finder import MovedModuleFinder
from election._compat.tables import MOVED_MODULES, RENAMED

__all__ = ["RENAMED"]

sys.meta_path.insert(0, MovedModuleFinder(MOVED_MODULES, RENAMED))
