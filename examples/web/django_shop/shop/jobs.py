"""The jobs. Importing this module starts nothing, so management commands and tests can import it."""

import time

from django.contrib.auth.models import User

from politics import Retry, Scheduler, Term
from politics.monitoring import Monitor

jobs = Scheduler("shop", finish_on_stop=True, grace=15)
monitor = Monitor(jobs)


@jobs.cron("0 3 * * *", timezone="Europe/Berlin", on_error=Retry(retries=3, backoff=60))
def send_reports(term: Term) -> None:
    for team in ("sales", "support"):
        time.sleep(0.5)  # build the report
        term.check()
        print(f"sent the {team} report to {User.objects.count()} users", flush=True)
