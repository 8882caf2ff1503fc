"""What commands and reports do to many leases together. No election uses it. Start at `many_leases.py`."""
