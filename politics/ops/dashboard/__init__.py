"""The dashboard: a live web page with each group's leader, its job, and the incidents of the last hour.

It reads the same data as `politics status`, so workers need no configuration for it. History is kept in memory for one
hour and is lost on restart; use metrics for anything longer.

Start reading at `sources`, which polls for data and publishes it to `parts`. `app` streams it to the browser.
`timeline` and `activity` remember each group's leaders and runs from poll to poll, `memory` what the store has lost of
it, and `service_incidents` the services' health.
"""
