"""Notices the configuration endpoint of a managed cluster, which leads to any one of its nodes.

It cannot be refused: an alias of one node, which is safe, has the same address and gives the same responses.
"""

from election.stores.memcached.access import BoundedSocket

CHUNK_BYTES = 1 << 12


def read_nodes(sock: BoundedSocket) -> list[list[str]]:
    """Return the name and IP address of each node in the server's cluster, if it has one. Close the socket afterwards.

    ElastiCache and Memorystore have this command. memcached responds with `ERROR`, and a proxy may do anything.
    """
    try:
        sock.sendall(b"config get cluster\r\n")
        received = sock.recv(CHUNK_BYTES)
        while b"\n" not in received:
            received += sock.recv(CHUNK_BYTES)
        if not received.startswith(b"CONFIG "):
            return []
        while not received.endswith(b"END\r\n"):
            received += sock.recv(CHUNK_BYTES)
    except (OSError, ValueError):
        return []
    entries = [word.split("|") for word in received.decode(errors="replace").lower().split()]
    return [entry[:2] for entry in entries if len(entry) == 3]  # name|address|port


def cluster_doubt(host: str, nodes: list[list[str]], listed_hosts: int) -> str:
    """Return why `host` may be a configuration endpoint, as a clause for the log; empty if there is no sign of that.

    Args:
        host: The name in the URL.
        nodes: The result of `read_nodes`.
        listed_hosts: How many hosts the URL has. If it has one for each node, they are taken for aliases of the nodes.
    """
    is_a_node = any(host.lower().rstrip(".") in node for node in nodes)
    if is_a_node or len(nodes) <= listed_hosts:
        return ""
    return (
        f"is in a cluster of {len(nodes)} nodes, but is not the name of one. "
        "If it is the configuration endpoint, two workers may lead"
    )
