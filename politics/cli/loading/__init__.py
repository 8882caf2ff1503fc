"""Imports the application that a command names, and explains what goes wrong. Start at `importing.py`."""
