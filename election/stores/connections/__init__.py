"""What the adapters share to connect to a server, log in, and use that connection from many threads.

Start with `connection_holder.py`. `credentials.py` and `failed_logins.py` handle logins.
"""
