"""Custom stores on a real Redis: right ones, and one for each mistake that `RegisterContract` must notice.

The URL is `sample://HOST:PORT/NAMESPACE?kind=CLASS`.
"""

import contextlib
import hashlib
import itertools
import time
import uuid
from urllib.parse import urlsplit

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from election import Cell, Register
from tests.support.waiting import SOON

SWAP = """
if (redis.call('HGET', KEYS[1], 'version') or '') ~= ARGV[1] then return 0 end
redis.call('HSET', KEYS[1], 'version', ARGV[2], 'data', ARGV[3])
return 1
"""


def connect(url):
    parts = urlsplit(url)
    return globals()[parts.query.removeprefix("kind=")](parts)


class Minimal(Register):
    timeout = SOON

    def __init__(self, parts):
        self.namespace = f"{parts.path}:"
        self.client = redis.Redis(parts.hostname, parts.port, socket_timeout=self.timeout, retry=Retry(NoBackoff(), 0))

    def key(self, name):
        return self.namespace + name

    def new_version(self, data, expected):
        return uuid.uuid4().hex

    def read(self, name):
        data, version = self.client.hmget(self.key(name), "data", "version")
        return None if version is None else Cell(data, version.decode())

    def swap(self, name, data, expected):
        version = self.new_version(data, expected)
        return version if self.client.eval(SWAP, 1, self.key(name), expected or "", version, data) else None

    def close(self):
        self.client.close()


class ChecksThenWrites(Minimal):
    def swap(self, name, data, expected):
        if self.version(name) != expected:
            return None
        version = self.new_version(data, expected)
        self.client.hset(self.key(name), mapping={"data": data, "version": version})
        return version


class ChecksThenRemoves(Minimal):
    def remove(self, cells):
        return sum(self.client.delete(self.key(name)) for name, version in cells if self.version(name) == version)


class ValueAsVersion(Minimal):
    def new_version(self, data, expected):
        return repr(data)


class HashAsVersion(Minimal):
    def new_version(self, data, expected):
        return hashlib.sha256(data).hexdigest()


class CounterPerCell(Minimal):
    def new_version(self, data, expected):
        return str(int(expected or 0) + 1)


class CounterPerServer(Minimal):
    def new_version(self, data, expected):
        return str(self.client.incr("counter"))


class CounterPerProcess(Minimal):
    counter = itertools.count()

    def new_version(self, data, expected):
        return str(next(self.counter))


class ReadsVersionBack(Minimal):
    def swap(self, name, data, expected):
        return super().swap(name, data, expected) and self.version(name)


class CachesPerClient(Minimal):
    def __init__(self, parts):
        super().__init__(parts)
        self.cache = {}

    def read(self, name):
        cell = self.cache.get(self.key(name)) or super().read(name)
        self.cache[self.key(name)] = cell
        return cell

    def swap(self, name, data, expected):
        self.cache.pop(self.key(name), None)
        return super().swap(name, data, expected)


_process_cache = {}


class CachesPerProcess(CachesPerClient):
    def __init__(self, parts):
        super().__init__(parts)
        self.cache = _process_cache


class IgnoresCase(Minimal):
    def key(self, name):
        return super().key(name.lower())


class CutsNames(Minimal):
    def key(self, name):
        return super().key(name[:79])


class StoresText(Minimal):
    def swap(self, name, data, expected):
        return super().swap(name, data.decode(errors="replace"), expected)


class ConstantIdentity(Minimal):
    def identity(self):
        return "sample"


class IdentityFromURL(Minimal):
    def identity(self):
        return self.namespace


class ErrorAsMissing(Minimal):
    def read(self, name):
        with contextlib.suppress(redis.RedisError):
            return super().read(name)


class ErrorAsConflict(Minimal):
    def swap(self, name, data, expected):
        with contextlib.suppress(redis.RedisError):
            return super().swap(name, data, expected)


class AlwaysRemembers(Minimal):
    def remembers(self, seconds):
        return True


class RemembersSinceOpened(Minimal):
    def __init__(self, parts):
        super().__init__(parts)
        self.opened_at = time.monotonic()

    def remembers(self, seconds):
        return time.monotonic() - self.opened_at > seconds
