"""`politics services`, `lookup`, `call` and `borrow`."""

import json
import os
import re
import secrets
import signal
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from discovery import Registry, RingServer
from discovery.remote import TLS
from politics.cli import services
from tests.support import commands
from tests.support.certificates import make_certificates
from tests.support.processes import Process, running
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.nightly

POLITICS = str(Path(sys.executable).parent / "politics")
LOOPBACK = "127.0.0.1"


@dataclass
class Item:
    name: str
    inside: Any


class Stock:
    def count(self, what: str, times: int = 1) -> dict[str, Any]:
        return {"what": what, "times": times}

    def fail(self) -> None:
        raise ValueError("on purpose")

    def odd(self) -> object:
        return {1, 2}

    def add(self, one: float, two: float = 0) -> float:
        return one + two

    def item(self) -> list[Item]:
        return [Item("apples", Item("pips", None))]

    def prices(self) -> Iterator[object]:
        yield from (Decimal("1.50"), date(2026, 1, 2))

    def pairs(self) -> dict[tuple[int, int], int]:
        return {(1, 2): 3}


@pytest.fixture
def shop() -> Iterator[Registry]:
    with Registry(f"shop{secrets.token_hex(6)}", interfaces=[LOOPBACK]) as registry:
        registry.register("Stock", Stock(), "What there is")
        yield registry


@pytest.fixture
def ringed() -> Iterator[tuple[Registry, list[str]]]:
    """A registry in a ring, and the arguments that select its service. Unlike mDNS, a ring has no timing."""
    with RingServer(port=0, host=LOOPBACK, announce=False) as server:
        ring = f"{LOOPBACK}:{server.port}"
        with Registry("shop", interfaces=[LOOPBACK], ring=ring) as registry:
            url = registry.register("Stock", Stock())
            until(lambda: len(server.space) == 1)
            yield registry, ["--ring", ring, url]


@pytest.fixture
def url(shop: Registry) -> str:
    return f"distributed://{shop.app}/Stock"


def process(*words: str) -> AbstractContextManager[Process]:
    return running(POLITICS, words[0], "--interface", LOOPBACK, *words[1:])


def result(*words: str) -> tuple[int, str]:
    """Run a command in this process, and return its exit code and output."""
    long_timeout = ["--timeout", str(DEADLINE)] if words[0] in ("lookup", "call") and "--timeout" not in words else []
    outcome = commands.politics(words[0], "--interface", LOOPBACK, *long_timeout, *words[1:])
    # Drop warnings about malformed announcements from concurrent tests.
    lines = (outcome.out + outcome.err).splitlines()
    return outcome.status, "\n".join(line for line in lines if not re.match("ignor.* announcement", line))


def borrowed(*words: str) -> int:
    """Run `politics borrow` in a subprocess, and return its exit code."""
    with process("borrow", *words) as borrower:
        return borrower.result()[0]


def test_services_as_text_and_json(shop: Registry, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(services, "BROWSE_SECONDS", 3.0)  # for a loaded host
    code, output = result("services")
    assert (code, url in output, "What there is" in output) == (0, True, True)
    with shop.borrow(url):
        code, output = result("services", "--json")
    (row,) = (row for row in json.loads(output) if row["url"] == url)
    assert (row["on_loan"], row["description"]) == (True, "What there is")
    assert row["address"] == shop.services((shop.app, None, None, None))[0].url


def test_services_lists_a_pool_under_one_url(ringed: tuple[Registry, list[str]]) -> None:
    shop, stock = ringed
    for device in ("left", "right"):
        shop.register("Printer", url=f"ipp://{device}.example.com", device=device)
    output = until(lambda: (text := result("services", *stock[:2])[1]).count("device") == 2 and text)
    assert output.count("distributed://shop/Printer") == 1
    assert all(line.startswith("  ipp://") for line in output.partition("/Printer\n")[2].splitlines()[:2])


def test_watch_prints_changes_until_ctrl_c(shop: Registry, url: str) -> None:
    with process("services", "--watch", "--json") as watch:
        assert json.loads(watch.line(url))["change"] == "added"
        shop.unregister("Stock")
        # Concurrent tests add and remove services too.
        until(lambda: "removed" in [json.loads(line)["change"] for line in watch.lines if url in line])
        watch.popen.send_signal(signal.SIGINT)
        status, output = watch.result()
        assert (status, "Abort" in output, "Interrupt" in output) == (130, False, False)


def test_lookup_prints_the_address_or_one_error(shop: Registry, url: str) -> None:
    where = shop.services((shop.app, None, None, None))[0].url
    assert result("lookup", url) == (0, where)
    code, output = result("lookup", url + "s", "--timeout", "0.2")
    assert (code, output.count("\n"), url + "s" in output) == (1, 0, True), output
    code, output = result("lookup", "http://nowhere")
    assert (code, output.count("\n"), "http://nowhere" in output) == (2, 0, True), output


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        (["count", "apples"], 0, '{"what": "apples", "times": 1}'),
        (["count", '"7"', "3"], 0, '{"what": "7", "times": 3}'),
        (["count", "Müller 東京\x9b\u00a0"], 0, '{"what": "Müller 東京\\u009b\\u00a0", "times": 1}'),
        (["count", "\ufeff7"], 0, '{"what": 7, "times": 1}'),
        (["count", "Infinity"], 0, '{"what": "Infinity", "times": 1}'),
        (["odd"], 0, '"{1, 2}"'),
        (["prices"], 0, '"1.50"\n"2026-01-02"'),
        (["fail"], 1, "ValueError: on purpose"),
        (["nothing"], 1, "no public method 'nothing'"),
        (["__class__"], 1, "Cannot call '__class__'"),
        (["__repr__"], 1, "Cannot call '__repr__'"),
        (["_client"], 1, "Cannot call '_client'"),
        (["item"], 0, '[{"name": "apples", "inside": {"name": "pips", "inside": null}}]'),
        (["pairs"], 0, '"{(1, 2): 3}"'),
        (["add", "-3"], 0, "-3"),
        (["add", "-1.5e1", "5", "--timeout", "5"], 0, "-10.0"),
        (["add", "--", "-3"], 0, "-3"),
    ],
)
def test_call_converts_arguments_results_and_errors(url: str, words: list[str], code: int, said: str) -> None:
    outcome, output = result("call", url, *words)
    assert (outcome, said in output, output.count("\n")) == (code, True, said.count("\n")), output


@pytest.mark.parametrize("typo", ['{"what": "apples",}', "[1, 2", '"apples', "{'what': 1}"])
def test_call_rejects_malformed_json(url: str, typo: str) -> None:
    outcome = commands.politics("call", "--interface", LOOPBACK, url, "count", typo)
    assert (outcome.status, "Invalid JSON" in " ".join(outcome.err.split())) == (2, True), outcome.err


@pytest.mark.parametrize("word", ["-x", "-007", "--tiemout"])
def test_call_passes_option_like_arguments_only_after_dashes(url: str, word: str) -> None:
    assert commands.politics("call", "--interface", LOOPBACK, url, "count", word).status == 2
    assert result("call", url, "count", "--", word) == (0, f'{{"what": "{word}", "times": 1}}')


def test_tls_client_needs_no_certificate_but_cannot_serve(tmp_path: Path) -> None:
    make_certificates(tmp_path)
    authority, tls = tmp_path / "ca.pem", TLS(tmp_path / "server.pem", tmp_path / "server.key")
    with Registry(f"shop{secrets.token_hex(6)}", interfaces=[LOOPBACK], tls=tls) as shop:
        url = shop.register("Stock", Stock())
        assert result("call", "--authority", str(authority), url, "add", "1", "2") == (0, "3")
    client = Registry("client", interfaces=[LOOPBACK], tls=TLS(authority=authority))
    with client, pytest.raises(ValueError, match="certificate"):
        client.register("Stock", Stock())


def test_borrow_runs_the_command_with_exclusive_access(ringed: tuple[Registry, list[str]]) -> None:
    shop, stock = ringed
    with process("borrow", *stock, "--", "sh", "-c", "echo at $POLITICS_SERVICE; sleep 60; exit 7") as borrower:
        assert f"{LOOPBACK}:" in borrower.line("at ")
        code, output = result("borrow", *stock, "--wait", "0", "--", "echo", "never")
        assert (code, "on loan" in output, "never" in output.replace("politics:", "")) == (75, True, False), output
        borrower.popen.send_signal(signal.SIGTERM)
        assert borrower.result()[0] == 128 + signal.SIGTERM
    with shop.borrow("Stock", timeout=DEADLINE):
        pass
    assert borrowed(*stock, "--", "sh", "-c", "exit 7") == 7
    assert borrowed(*stock, "--", "/nowhere/command") == 127
    assert result("borrow", *stock[:2], "distributed://shop/Stocks", "--", "true")[0] == 1


def test_command_under_borrow_can_call_its_loan_and_is_listed_as_the_holder(ringed: tuple[Registry, list[str]]) -> None:
    _, stock = ringed
    script = f"""{POLITICS} call "$POLITICS_SERVICE" add 1 2 && {POLITICS} call Stock add 3 4 && echo done; sleep 60"""
    with process("borrow", *stock, "--holder", "build 7", "--", "sh", "-c", script) as borrower:
        borrower.line("done")
        assert "on loan to build 7 for" in result("services", *stock[:2])[1]
        borrower.popen.send_signal(signal.SIGTERM)
        assert borrower.result()[1].split()[:2] == ["3", "7"]


@pytest.mark.parametrize("inner", ["command", "program"])
def test_borrow_under_borrow_says_that_it_waits(ringed: tuple[Registry, list[str]], inner: str) -> None:
    shop, stock = ringed
    command = [POLITICS, "borrow", "--interface", LOOPBACK, *stock, "--", "true"]
    if inner == "program":
        code = f"import politics\nwith politics.Registry(ring={stock[1]!r}).borrow('Stock', timeout=None): pass"
        command = [sys.executable, "-c", code]
    shop.unregister("Stock")
    shop.register("Stock", Stock(), device="first")
    with process("borrow", *stock, "--", *command) as borrower:
        borrower.line("enclosing")
        shop.register("Stock", Stock(), device="second")
        code, output = borrower.result()
    assert (code, output.count("enclosing")) == (0, 1)


@pytest.mark.parametrize("words", [["lookup"], ["call", "add"], ["borrow", "--", "true"]], ids=lambda words: words[0])
def test_unknown_service_suggests_the_store(shop: Registry, monkeypatch: pytest.MonkeyPatch, words: list[str]) -> None:
    command, *rest = words
    brief = ["--wait" if command == "borrow" else "--timeout", "0"]
    missing = [command, *brief, f"distributed://{shop.app}/Missing", *rest]
    monkeypatch.delenv("POLITICS_STORE", raising=False)
    assert "--store" not in result(*missing)[1]
    monkeypatch.setenv("POLITICS_STORE", "redis://:hunter2@localhost:1")
    code, output = result(*missing)
    assert (code, "Missing" in output, "--store" in output, "hunter2" in output) == (1, True, True, False)
    assert "--store" not in result(command, "--store", "memory://", *missing[1:])[1]


@pytest.mark.parametrize("url", ["postgresql://app:hunter2@localhost/shop", "redis://hunter2@localhost"])
def test_registered_database_with_a_password_is_not_taken_for_the_store(url: str) -> None:
    code, output = result("register", "distributed://shop/Database", "--url", url, "--store", "memory://")
    assert (code, "without it" in output, "--store" in output, "hunter2" in output) == (2, True, False, False)


def test_service_that_is_known_over_mdns_suggests_no_store(shop: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POLITICS_STORE", "redis://localhost:1")
    url = shop.register("Down", url="http://192.0.2.7", check=lambda: False)
    output = until(lambda: "healthy" in (text := result("lookup", "--timeout", "1", url)[1]) and text)
    assert "--store" not in output


def test_borrow_kills_the_command_when_the_loan_is_lost(ringed: tuple[Registry, list[str]]) -> None:
    shop, stock = ringed
    script = "trap '' TERM; echo up; while :; do sleep 0.1; done"
    with process("borrow", *stock, "--ttl", "5", "--", "sh", "-c", script) as borrower:
        borrower.line("up")
        shop.close()
        borrower.line("stopping the command")
        assert borrower.result()[0] == 124


def test_secret_need_not_be_utf8(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POLITICS_SECRET", os.fsdecode(b"\xff"))
    with Registry(f"shop{secrets.token_hex(6)}", interfaces=[LOOPBACK], secret=b"\xff") as shop:
        url = shop.register("Stock", Stock())
        assert result("lookup", url, "--interface", LOOPBACK)[0] == 0


def test_commands_work_through_a_ring_with_a_secret() -> None:
    with (
        RingServer(port=0, host=LOOPBACK, announce=False) as server,
        Registry("shop", interfaces=[LOOPBACK], ring=f"{LOOPBACK}:{server.port}", secret="s") as shop,
    ):
        url = shop.register("Stock", Stock())
        options = ["--ring", f"{LOOPBACK}:{server.port}", "--secret", "s"]
        assert result("call", url, "count", "apples", *options) == (0, '{"what": "apples", "times": 1}')
        assert "did you mean" in result("lookup", url + "s", *options, "--timeout", "0")[1].lower()
        assert borrowed(*options, url, "--", "true") == 0
        assert result("lookup", *options[:2], "--secret", "t", url, "--timeout", "0.2")[0] == 1
    code, output = result("services", *options)
    assert (code, output.count("\n"), "no ring" in output.lower()) == (1, 0, True), output
