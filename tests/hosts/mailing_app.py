"""The Django application of `mailing.py`. It mails every customer through an API that refuses one call in 50 once."""

import os
import sys
import time
from pathlib import Path
from urllib.parse import urlsplit

import django
from django.conf import settings

import politics

URL = urlsplit(os.environ["DATABASE_URL"])
DATABASE = {"NAME": URL.path[1:], "USER": URL.username, "HOST": URL.hostname, "PORT": URL.port}
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **DATABASE}})
django.setup()

from django.db import connection, models  # noqa: E402

CUSTOMERS = 600
WITHOUT_NAME = 480


class Customer(models.Model):
    name = models.TextField(null=True)

    class Meta:
        app_label = "shop"


def send_mail(customer_id, greeting, tick):
    refusal = Path(f"refused-{customer_id}")
    if customer_id % 50 == 25 and not refusal.exists():
        refusal.touch()
        raise ConnectionError("the mail API is busy")
    time.sleep(0.02)
    with open("mails", "a") as mails:
        print(customer_id, politics.__version__, tick.isoformat(), greeting, file=mails)


if sys.argv[1:] == ["create"]:
    with connection.schema_editor() as editor:
        editor.create_model(Customer)
    names = {number: None if number == WITHOUT_NAME else "ann" for number in range(1, CUSTOMERS + 1)}
    Customer.objects.bulk_create(Customer(id=number, name=name) for number, name in names.items())
else:
    jobs = politics.Scheduler("shop", announce=False)

    @jobs.every("1d", at_start=True, on_error=politics.Retry(retries=3, backoff=1))
    @politics.resumable(lambda: Customer.objects.values_list("id", flat=True))
    def mail(customer_id, term):
        name = Customer.objects.get(id=customer_id).name
        if os.environ["IS_FIXED"]:
            name = name or "customer"
        send_mail(customer_id, name.title(), term.tick)

    jobs.run()
