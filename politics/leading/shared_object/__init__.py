"""`Shared` and `politics share`: the leader serves one object, and every process calls it. Start at `shared.py`."""
