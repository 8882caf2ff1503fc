"""An application with Sentry's defaults, whose events go to the file `$EVENTS`. Each log record is an event too.

`python -m tests.support.sentry_program library` uses the store `$URL` through each part of the API, and with
`broker` that URL is RabbitMQ's. Any other arguments are those of `politics`. The program's own variables and source
never hold the URL, so a password in an event has come through us.
"""

import asyncio
import logging
import os
import sys
import threading
from pathlib import Path

import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.integrations.redis import RedisIntegration
from sentry_sdk.integrations.sqlalchemy import SqlalchemyIntegration
from sentry_sdk.transport import Transport

import politics
import politics.__main__
from politics.jobs import Jobs, Queue
from tests.support.waiting import DEADLINE, until

has_logged = threading.Event()


class ToFile(Transport):
    def capture_envelope(self, envelope):
        with Path(os.environ["EVENTS"]).open("ab") as events:
            events.write(envelope.serialize())
        has_logged.set()


def start_sentry():
    logging.getLogger().setLevel(logging.INFO)
    integrations = [LoggingIntegration(event_level=logging.INFO), RedisIntegration(), SqlalchemyIntegration()]
    # The integrations for frameworks only take time to import.
    sentry_sdk.init("", transport=ToFile(), integrations=integrations, auto_enabling_integrations=False)


def url():
    return os.environ["URL"]


class Mailer(politics.TokenWorker):
    group = "mailer"
    announce = False

    def perform(self, term): ...


class Importer(politics.ShardWorker):
    group = "importer"
    shards = 1
    announce = False

    def perform(self, shard, term): ...


def run_until_it_logs(worker):
    has_logged.clear()
    with worker:
        has_logged.wait(DEADLINE)


def use_worker_with_a_class_attribute():
    run_until_it_logs(type("Configured", (Mailer,), {"store": url()})())


def use_scheduler():
    jobs = politics.Scheduler("shop", store=url(), announce=False)
    jobs.every(60)(use_scheduler)
    run_until_it_logs(jobs)


def use_lock():
    with politics.Lock("stock", store=url(), timeout=0):
        pass


def use_lock_from_the_environment():
    os.environ["POLITICS_STORE"] = url()
    try:
        politics.Lock("stock").try_acquire()
    finally:
        del os.environ["POLITICS_STORE"]


async def use_async_lock():
    async with politics.Lock("stock", store=url(), timeout=0):
        pass


def use_registry():
    with politics.Registry("shop", store=url()) as registry:
        registry.lookup("distributed://shop/Prices", timeout=0)


USES = {
    "TokenWorker": lambda: run_until_it_logs(Mailer(store=url())),
    "class attribute": use_worker_with_a_class_attribute,
    "ShardWorker": lambda: run_until_it_logs(Importer(store=url())),
    "Scheduler": use_scheduler,
    "Lock": use_lock,
    "environment": use_lock_from_the_environment,
    "async Lock": lambda: asyncio.run(use_async_lock()),
    "Semaphore": lambda: politics.Semaphore("exports", 2, store=url()).try_acquire(),
    "ReadWriteLock": lambda: politics.ReadWriteLock("prices", store=url()).read.try_acquire(),
    "Group.status": lambda: politics.Group("mailer", store=url()).status(),
    "Group.pause": lambda: politics.Group("mailer", store=url()).pause(),
    "run_history": lambda: politics.run_history("mailer", store=url()),
    "Registry": use_registry,
    "Queue": lambda: Queue(url()).put("letter"),
    "Jobs": lambda: Jobs(url()).task(use_lock).later(),
    # Each of these has a mistake beside the store.
    "bad TokenWorker": lambda: Mailer(store=url(), lease_ttl=-1),
    "bad StaticQueueWorker": lambda: politics.StaticQueueWorker(store=url(), buckets=-1),
    "bad Scheduler": lambda: politics.Scheduler("", store=url()),
    "bad configure": lambda: politics.Scheduler("shop").configure(store=url(), lease_ttl=-1),
    "bad Lock": lambda: politics.Lock("", store=url()),
    "bad lead": lambda: politics.lead("", store=url()),
    "bad work_while_leading": lambda: asyncio.run(politics.work_while_leading("", use_async_lock, store=url())),
    "bad run_while_leading": lambda: politics.run_while_leading("", use_lock, use_lock, store=url()),
    "bad Shared": lambda: politics.Shared("", list, store=url()),
    "bad feed": lambda: politics.feed("", [], store=url()),
    "bad items": lambda: politics.items("", store=url()),
    "bad servers": lambda: Mailer(servers=[url()]),
    "bad type": lambda: politics.Registry(store=url().encode()),
}


def consumer(*, broker=url, queue="orders"):
    from politics.integrations.amqp import ElectedConsumer

    return ElectedConsumer(broker(), queue, lambda _message, _term: None, store="memory://", announce=False)


def use_consumer():
    with consumer():
        until(lambda: "cannot consume" in Path(os.environ["EVENTS"]).read_text())


BROKER_USES = {
    "outage": use_consumer,
    "bad queue": lambda: consumer(queue=""),
    "bad queue, with a list of URLs": lambda: consumer(broker=lambda: [url(), url()], queue=""),
    "bad option": lambda: consumer(broker=lambda: f"{url()}?ssl_cert_reqs=perhaps"),
    "bad second URL": lambda: consumer(broker=lambda: f"{url()};{url()}?ssl_cert_reqs=perhaps"),
}


def use_each(uses):
    for name, use in uses.items():
        sentry_sdk.get_global_scope().set_tag("use", name)
        try:
            use()
        except Exception:  # noqa: BLE001
            sentry_sdk.capture_exception()


if __name__ == "__main__":
    start_sentry()
    if sys.argv[1] == "library":
        use_each(USES)
    elif sys.argv[1] == "broker":
        use_each(BROKER_USES)
    else:
        politics.__main__.main()
