"""Reads the store and the announcements, and builds a `Row` for each group. Start at `groups.py`."""
