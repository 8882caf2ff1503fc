"""Leader election for Celery beat, APScheduler, RabbitMQ consumers and ASGI apps, plus remote logging.

This is an add-on. The integrations are independent, so start with the module that you need. Where one needs a library,
the extra of the same name installs it. `celery_beat/` has the parts of `celery.py`, and `rabbitmq/` those of `amqp.py`.
"""
