"""Schedules: when ticks are due (`schedule.py`), and which of them run (`ticks.py`)."""
