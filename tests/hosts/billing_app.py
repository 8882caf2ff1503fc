"""The Django application of `billing.py`. Its job bills every customer, and does not mark the finished ones."""

import os
import sys
import time

import django
from django.conf import settings

import politics

OPTIONS = {"init_command": "PRAGMA synchronous=OFF", "timeout": 60}
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "OPTIONS": OPTIONS}}
)
django.setup()

from django.db import connection, models, transaction  # noqa: E402

CUSTOMERS = 2000
ITEM_SECONDS = 0.005


class Customer(models.Model):
    has_bad_card = models.BooleanField(default=False)

    class Meta:
        app_label = "shop"


class Bill(models.Model):
    customer = models.ForeignKey(Customer, models.CASCADE)
    host = models.TextField()
    version = models.TextField(default=politics.__version__)
    fence = models.BigIntegerField()
    at = models.FloatField()

    class Meta:
        app_label = "shop"


def customer_ids():
    return Customer.objects.order_by("?").values_list("id", flat=True)


def bill(customer_id, term):
    if Customer.objects.filter(id=customer_id, has_bad_card=True).update(has_bad_card=False):
        raise ConnectionError("the card was declined")
    time.sleep(ITEM_SECONDS)
    with transaction.atomic():
        Bill.objects.create(customer_id=customer_id, host=os.environ["HOST"], fence=term.fence, at=time.time())


def create_tables():
    with connection.cursor() as cursor:
        cursor.execute("PRAGMA journal_mode=WAL")
    with connection.schema_editor() as editor:
        editor.create_model(Customer)
        editor.create_model(Bill)
    Customer.objects.bulk_create(Customer(id=number) for number in range(1, CUSTOMERS + 1))


if sys.argv[1:] == ["create"]:
    create_tables()
else:
    jobs = politics.Scheduler("shop", announce=False)
    job = politics.resumable(customer_ids)(bill)
    jobs.every("1d", name="bill", at_start=True, on_error=politics.Retry(retries=3, backoff=1))(job)
    jobs.run()
