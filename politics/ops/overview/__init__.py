"""The model of groups and services that the CLI and the dashboard display, and the operator commands on them.

Start reading at `row`: a `Row` is a group's `LeaseStatus` and its processes, and `politics.health` judges it. `groups`
polls the store for rows. `timeline` remembers successive rows for the dashboard, and the other modules render them.
`entries` groups the jobs of `Scheduler.each`, and `folding` hides the idle ones from screens.
`add_ons` loads the readers for shards, buckets and feeds.
"""
