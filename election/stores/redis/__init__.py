"""The Redis store. Start at `register.py`."""

from election.stores.redis.register import RedisRegister, connect

__all__ = ["RedisRegister", "connect"]
