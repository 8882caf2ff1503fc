"""The child process that runs the COMMAND of `politics lock`, `borrow` or `register`. Start at `leased_command.py`."""
