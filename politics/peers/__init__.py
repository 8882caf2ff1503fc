"""Peer discovery: how the workers of a group find each other. Start at `membership.py`.

Each worker announces its group, ID, host, PID and store identity, and its fencing token while it leads. Announcements
are only hints: they affect when a standby polls the store and what is logged, never who leads.

Announcing is on by default because it detects a common mistake, several hosts that each use a store on their own
`localhost`. Users who make that mistake would not have opted in to a check.
"""

from politics.peers.peer import Peer

__all__ = ["Peer"]
