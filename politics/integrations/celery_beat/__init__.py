"""The parts of `LeaderScheduler`, which is in `integrations/celery.py`. Read that first.

`agenda.py` chooses the next tick, `delivery.py` sends it through `broker.py`, and `record.py` stores the position.
"""
