"""The model of groups and services behind `politics status`, its `--check` and the dashboard.

Start reading at `row.py`: a `Row` is a group's `LeaseStatus` and its processes, and `politics.health` judges it.
`polling/` builds the rows, and `add_ons.py` loads the readers for shards, buckets and feeds. The other modules turn
rows into words and results. The table of `politics status` is laid out in `politics/cli/output/status_view.py`.
"""
