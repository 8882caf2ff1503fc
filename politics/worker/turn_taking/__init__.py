"""Which worker goes first. Nothing here is needed to keep two from leading at the same time. Start at `yielding.py`.

A failing worker makes way (`yielding.py`), a preferred one bids (`priority.py` and `preference.py`), and one that is
not eligible stays out (`eligibility.py`).
"""
