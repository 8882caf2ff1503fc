"""Schedules. `schedule.py` computes tick times, `ticks.py` decides which ticks run, and `agenda.py` holds the state."""
