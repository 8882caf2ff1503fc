"""The server's side of a remote call. Start at `server.py`.

`listener.py` accepts a connection, and `handler.py` runs its calls. The other modules each handle one kind of call,
such as one that is async, limited or made during a loan.
"""
