"""Adapts to the host process: forks, gevent and eventlet, logging and lazy imports. Start at `forks.py`."""
