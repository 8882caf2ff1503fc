"""The dashboard: a live web page that shows the leaders, what they do, and what went wrong in the last hour.

It reads what `politics status` reads, and no worker knows of it. So it costs the workers nothing, and shows nothing
that the command line does not know.

It remembers one hour, in memory. To remember more, or to survive a restart, it would need a store, and a place in every
deployment. Metrics are for longer times.
"""
