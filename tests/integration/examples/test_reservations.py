"""The recipes under "Keep a name taken" admit one of several processes, on real servers. They run the page's code."""

import contextlib
import itertools
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from redis.exceptions import LockNotOwnedError

from tests.support.documentation import blocks
from tests.support.processes import ROOT, python
from tests.support.servers.memcached import Memcached
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.redis import RedisServer
from tests.support.waiting import until

PAGE = ROOT / "docs/comparison.md"
PROCESSES = 3

RACER = """
import itertools, pathlib, sys, time
{setup}
print("ready")
for number in itertools.count():
    while not pathlib.Path(sys.argv[1], str(number)).exists():
        time.sleep(0.002)
    print(f"race {{number}}:", "won" if {attempt} else "lost")
"""


def block_with(text: str) -> str:
    (code,) = [code for code in blocks(PAGE) if text in code]
    return code


@contextlib.contextmanager
def racing(folder: Path, setup: str, attempt: str) -> Iterator[Callable[[], int]]:
    """Yield a function that lets several processes evaluate `attempt` together, and returns how many have won."""
    code = RACER.format(setup=setup, attempt=attempt)
    numbers = itertools.count()
    with contextlib.ExitStack() as stack:
        racers = [stack.enter_context(python(code, str(folder))) for _ in range(PROCESSES)]
        for racer in racers:
            racer.line("ready")

        def winners() -> int:
            number = next(numbers)
            (folder / str(number)).touch()
            return sum("won" in racer.line(f"race {number}:") for racer in racers)

        yield winners


@pytest.fixture
def redis() -> Iterator[RedisServer]:
    with RedisServer() as server:
        yield server


def django_cache(backend: str, location: str) -> str:
    pytest.importorskip("django", reason="Django comes with the dev extra: make test-all")
    caches = {"default": {"BACKEND": f"django.core.cache.backends.{backend}", "LOCATION": location}}
    return f"from django.conf import settings\nsettings.configure(CACHES={caches})\n{block_with('may_remind')}"


def expire(redis: RedisServer, key: str, *, longest: int) -> None:
    assert 0 < redis.client.ttl(key) <= longest
    redis.client.pexpire(key, 1)
    until(lambda: not redis.client.exists(key))


def test_cooldown_on_redis(tmp_path: Path, redis: RedisServer) -> None:
    with racing(tmp_path, django_cache("redis.RedisCache", redis.url), "may_remind(7)") as winners:
        assert (winners(), winners()) == (1, 0)
        expire(redis, ":1:reminder-7", longest=600)
        assert winners() == 1


def test_cooldown_on_memcached(tmp_path: Path) -> None:
    with Memcached() as memcached:
        setup = django_cache("memcached.PyMemcacheCache", f"127.0.0.1:{memcached.port}")
        with racing(tmp_path, setup, "may_remind(7)") as winners:
            assert (winners(), winners()) == (1, 0)
            assert memcached.ask("touch :1:reminder-7 -1") == "TOUCHED"
            assert winners() == 1


def test_task_releases_only_its_own_reservation(tmp_path: Path, redis: RedisServer) -> None:
    code = block_with("do_release")
    page: dict = {}
    exec(code, page)
    with racing(tmp_path, code, f"reserve(Redis(port={redis.port}), 'first')") as winners:
        assert winners() == 1
    assert not page["reserve"](redis.client, "second")
    page["finish"](redis.client, "first")
    assert page["reserve"](redis.client, "second")

    expire(redis, "report-7", longest=3600)
    assert page["reserve"](redis.client, "third")
    with pytest.raises(LockNotOwnedError):
        page["finish"](redis.client, "second")
    assert not page["reserve"](redis.client, "fourth")


def test_reservation_on_postgresql(tmp_path: Path) -> None:
    (sql,) = re.findall(r"^```sql\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    create, reserve = sql.split("\n\n")
    with PostgreSQLServer() as server:
        server.sql(create)
        with server.connection() as connection, connection.transaction(force_rollback=True):
            assert connection.execute(reserve).rowcount == 1
        url = f"postgresql://postgres@127.0.0.1:{server.port}/postgres"
        setup = f"import psycopg\nconnection = psycopg.connect({url!r}, autocommit=True)"
        with racing(tmp_path, setup, f"connection.execute({reserve!r}).rowcount == 1") as winners:
            assert (winners(), winners()) == (1, 0)
            server.sql("UPDATE reservations SET expires = expires - interval '1 hour'")
            assert winners() == 1
