"""Leader election for Celery beat, APScheduler, RabbitMQ consumers and ASGI apps, plus remote logging.

The integrations are independent, so start with the module that you need. Where one needs a third-party library, the
extra of the same name installs it.
"""
