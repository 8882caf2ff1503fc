"""What commands and reports do to many leases at once. No election uses it. Start at `many_leases.py`."""
