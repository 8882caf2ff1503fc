"""The logic behind the operator commands: `status`, `doctor` and `dashboard`.

Start reading at `overview`, which turns lease records into what `status` and the dashboard display.
`control.py` writes an operator's orders, such as a pause or a trigger.
"""
