"""Scheduled jobs, metrics and a health check in a Flask application. `gunicorn.conf.py` starts and stops the jobs.

    cd examples/web/flask_shop
    export POLITICS_STORE=local://  # on several hosts, name a server instead
    gunicorn app:app --workers 2
    politics trigger shop/send_reports
    curl localhost:8000/metrics

Requires flask, gunicorn and the `metrics` extra.
"""

import time

from flask import Flask, Response

from politics import Retry, Scheduler, Term
from politics.monitoring import Monitor

app = Flask(__name__)
jobs = Scheduler("shop", finish_on_stop=True, grace=15)
monitor = Monitor(jobs)


@jobs.cron("0 3 * * *", timezone="Europe/Berlin", on_error=Retry(retries=3, backoff=60))
def send_reports(term: Term) -> None:
    with app.app_context():  # for extensions such as Flask-SQLAlchemy
        for team in ("sales", "support"):
            time.sleep(0.5)  # build the report
            term.check()
            print(f"sent the {team} report", flush=True)


@app.get("/metrics")
def metrics() -> Response:
    return Response(monitor.metrics(), mimetype="text/plain")


@app.get("/jobs/health")  # for an alert, not for a load balancer: it fails during a store outage
def jobs_health() -> Response:
    return Response(status=200 if monitor.ready else 503)
