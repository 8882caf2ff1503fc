"""Who may connect to a server, and how both ends prove who they are. Start at `shared_key.py`.

- `shared_key.py` has the key's settings, `key_file.py` the default key, and `handshake.py` the proof of it.
- `security.py` has IP access lists and TLS settings, and `tls_files.py` reloads renewed certificates.
"""
