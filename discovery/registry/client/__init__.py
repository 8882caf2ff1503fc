"""The side of a registry that looks up services, calls them, and fails over. Start at `finder.py`."""
