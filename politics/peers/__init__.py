"""Peers: how the members of a group hear of each other on the network.

Each worker announces its group, id, host and pid, the identity of its store, and its fence while it leads. All of this
is a hint. It only decides when a standby looks at the store, and what is logged.

Workers do this by default. It finds a common mistake: several machines that each use a store on their own `localhost`.
Nobody who makes this mistake would have turned on a check for it.
"""

from politics.peers.peer import Peer

__all__ = ["Peer"]
