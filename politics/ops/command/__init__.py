"""Support for `politics lock`: run a command that cannot outlive its lease. Start reading at `process_group`."""
