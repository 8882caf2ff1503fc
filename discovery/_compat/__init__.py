"""Keeps the module paths and names of earlier releases working. Start at `tables.py`."""

import sys

from discovery._compat.tables import MOVED_MODULES, RENAMED
from election._compat.finder import MovedModuleFinder

__all__ = ["RENAMED"]

sys.meta_path.insert(0, MovedModuleFinder(MOVED_MODULES, RENAMED))
