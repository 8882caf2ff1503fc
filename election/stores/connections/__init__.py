"""What the adapters share to connect to a server, log in, and use that connection from many threads.

Start with `connection_holder.py`. `combiner.py` lets threads share round trips, `replies.py` lets their batches
overlap, and `credentials.py` and `failed_logins.py` handle logins.
"""
