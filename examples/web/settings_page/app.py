"""A settings page on which each customer chooses when their report is sent.

    POLITICS_STORE=local:// python examples/web/settings_page/app.py

Then open http://localhost:8000. The customers are kept in `customers.db`, in the current directory.
With several processes, each report is still sent by only one of them:

    cd examples/web/settings_page
    POLITICS_STORE=memcached://localhost:11211 gunicorn app:app --workers 3 --threads 4

Requires flask and the `metrics` extra. Before you deploy a page like this, add your login and CSRF protection,
and keep /metrics off the public internet.
"""

import logging
import os
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from itertools import pairwise
from typing import Any
from zoneinfo import ZoneInfo

from flask import Flask, Response, abort, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue

from politics import BadPolicy, ElectionError, Group, Scheduler, Term, next_ticks
from politics.monitoring import Monitor

MIN_GAP_SECONDS = 60

logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(process)d %(message)s")
app = Flask(__name__)
jobs = Scheduler("reports", finish_on_stop=True, grace=15)
monitor = Monitor(jobs)


# The database


@dataclass
class Customer:
    id: int
    name: str
    cron: str  # empty if the report is sent only by "Run now"
    zone: str  # empty until the customer first saves the page


def execute(sql: str, *values: object) -> list[Any]:
    """Run and commit one statement. Each call connects, because requests and jobs run in different threads."""
    with closing(sqlite3.connect("customers.db")) as database, database:
        return database.execute(sql, values).fetchall()


execute("CREATE TABLE IF NOT EXISTS customers (id INTEGER PRIMARY KEY, name TEXT, cron TEXT, zone TEXT)")
execute("INSERT OR IGNORE INTO customers VALUES (1, 'Corner Bakery', '', ''), (2, 'Harbor Books', '', '')")


# The job


def report_times() -> dict[int, tuple[str | None, str]]:
    """Return every customer's schedule. Each process calls this every 10 seconds, and so picks up edits."""
    rows = execute("SELECT id, cron, zone FROM customers")
    return {customer_id: (cron or None, zone or "UTC") for customer_id, cron, zone in rows}


@jobs.each(report_times, time_limit="5m")
def send_report(customer_id: int, term: Term) -> None:
    # A run is repeated if its process crashes, so a real mailer should ignore a customer and tick that it has seen.
    print(f"sent customer {customer_id} the report of {term.local_tick}", flush=True)


def report_job(customer: Customer) -> Group:
    return Group(f"reports/send_report/{customer.id}")


def validate_schedule(cron: str, zone: str) -> None:
    """Raise `BadPolicy`, with a message for the customer, if the schedule is invalid or too frequent."""
    ticks = next_ticks((cron or None, zone), 10)
    for earlier, later in pairwise(ticks):
        if later.timestamp() - earlier.timestamp() < MIN_GAP_SECONDS:
            raise BadPolicy(f"Reports must be at least {MIN_GAP_SECONDS} seconds apart")


# The pages


@app.get("/")
def home() -> ResponseReturnValue:
    return redirect(url_for("settings", customer_id=1))


@app.get("/customers/<int:customer_id>")
def settings(customer_id: int) -> str:
    return render_settings(customer_or_404(customer_id))


@app.post("/customers/<int:customer_id>")
def save(customer_id: int) -> ResponseReturnValue:
    customer = customer_or_404(customer_id)
    cron = request.form["cron"].strip()
    zone = request.form["zone"].strip() or "UTC"
    try:
        validate_schedule(cron, zone)
    except BadPolicy as error:
        return render_settings(customer, error=str(error)), 422
    execute("UPDATE customers SET cron = ?, zone = ? WHERE id = ?", cron, zone, customer.id)
    return redirect(url_for("settings", customer_id=customer.id, notice="saved"))


@app.post("/customers/<int:customer_id>/run")
def run_now(customer_id: int) -> ResponseReturnValue:
    customer = customer_or_404(customer_id)
    try:
        result = report_job(customer).trigger().wait(timeout=10)
        notice = "sent" if result.ok else "failed"
    except TimeoutError:
        notice = "pending"
    except ElectionError:
        app.logger.exception("cannot run the report of customer %d", customer.id)
        notice = "unavailable"
    return redirect(url_for("settings", customer_id=customer.id, notice=notice))


@app.get("/metrics")
def metrics() -> Response:
    return Response(monitor.metrics(), mimetype="text/plain")


def customer_or_404(customer_id: int) -> Customer:
    try:
        rows = execute("SELECT id, name, cron, zone FROM customers WHERE id = ?", customer_id)
    except OverflowError:  # the number in the URL is too large for SQLite
        abort(404)
    if not rows:
        abort(404)
    return Customer(*rows[0])


def render_settings(customer: Customer, error: str | None = None) -> str:
    zone = ZoneInfo(customer.zone or "UTC")
    try:
        last_runs = report_job(customer).history()[:5]
    except ElectionError:  # the store is down, but the customer can still edit the schedule
        last_runs = None
    return render_template(
        "settings.html",
        customer=customer,
        error=error,
        zone=zone,
        next_runs=next_ticks((customer.cron or None, zone), 5),
        last_runs=last_runs,
    )


if __name__ == "__main__":
    with jobs:  # under gunicorn, gunicorn.conf.py starts and stops them
        app.run(port=int(os.environ.get("PORT", "8000")))
