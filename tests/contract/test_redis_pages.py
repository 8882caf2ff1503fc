"""Redis lists its names with one `SCAN` for each page."""

import pytest

from election import StoreUnavailable
from election.register import Swap
from election.stores.pages import name_pages
from tests.support.registers import client
from tests.support.servers.redis import RedisServer


@pytest.mark.parametrize("options", ["", "?prefix=staging"])
def test_start_of_a_name_is_no_pattern(options):
    starts = ["a[1]", "a\\", "a*", "a?", "é"]
    with RedisServer() as server, client(server.url + options) as register:
        assert all(register.swap_many([Swap(f"{start}/job", b"1", None) for start in starts]))
        for start in starts:
            assert [name for page in name_pages(register, start) for name in page] == [f"{start}/job"]


def test_deleting_each_page_skips_no_name():
    names = {f"order-{number}" for number in range(3000)}
    with RedisServer() as server, client(server.url) as register:
        server.client.mset({f"{owner}:{name}": "1" for name in names for owner in ("politics", "cache")})
        assert register.names() == sorted(names)
        pages = []
        for page in filter(None, name_pages(register)):
            pages.append(page)
            server.client.delete(*(f"politics:{name}" for name in page))
    assert len(pages) > 1
    assert set().union(*pages) == names


@pytest.mark.parametrize(
    "options",
    [("--rename-command", "SCAN", ""), ("--user", "default", "on", "nopass", "~*", "+@all", "-scan")],
    ids=["removed", "forbidden"],
)
def test_refused_scan_is_permanent(options):
    with RedisServer(*options) as server, client(server.url) as register, pytest.raises(StoreUnavailable) as caught:
        register.names()
    assert caught.value.permanent
