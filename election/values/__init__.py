"""Parses, checks and prints the values that users write and read, for all three packages. Start at `durations.py`."""
