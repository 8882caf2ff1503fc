"""`FenceGuard`: makes the application's database reject the writes of a replaced leader. Start at `guard.py`.

`connections.py` joins the application's transaction, and `drivers.py` has what differs between database drivers.
"""
