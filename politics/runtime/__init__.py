"""The runtime shared by every kind of worker: start and stop, user code, time limits. Start at `daemon.py`."""
