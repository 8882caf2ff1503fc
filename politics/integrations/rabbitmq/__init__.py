"""The parts of `ElectedConsumer`, which is in `integrations/amqp.py`. Read that first, and then `retry.py`."""
