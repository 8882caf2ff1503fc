"""The logic behind the operator commands: `status`, `doctor` and `dashboard`.

Start reading at `status/`, which turns lease records into what `politics status` and the dashboard display.
`control.py` writes an operator's orders, such as a pause or a trigger. `lock_records.py` reads the record of
`politics lock`.
"""
