"""The model of groups and services that the CLI and the dashboard display, and the operator commands on them.

Start reading at `groups`, which polls the store and builds one row (a plain dictionary) per group. `timeline` turns
successive rows into leadership history and incidents, and `health_check` turns incidents into a monitoring result.
"""
