"""What the commands print: help, logs, progress and status.

The columns of `politics status` are in `status_view.py`, and the keys of its `--json` are in `status_json.py`.
"""
