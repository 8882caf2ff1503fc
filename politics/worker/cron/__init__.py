"""Schedules. Start at `schedule.py`, which computes tick times.

`ticks.py` decides which ticks run, and `agenda.py` holds the state.
"""
