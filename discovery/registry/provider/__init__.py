"""The side of a registry that announces its own services. Start at `publisher.py`.

`health.py` has a provider's health checks, and `upkeep.py` applies their results to its announcements.
"""
