"""Leader election for Celery beat, APScheduler, RabbitMQ consumers and ASGI apps, plus remote logging.

This is an add-on. The integrations are independent, so start with the module that you need. Where one needs a library,
the extra of the same name installs it. `celery.py` has its parts in `celery_beat/`, and `amqp.py` in `rabbitmq/`.
"""
