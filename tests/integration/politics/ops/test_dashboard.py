"""The dashboard in a real browser: what it shows is what happened."""

import contextlib
import os
import re
import shutil
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, Route, expect, sync_playwright

from discovery import Registry
from election.stores.memory import MemoryRegister
from politics.jobs import Queue
from politics.ops.dashboard.actions import Actions
from politics.ops.dashboard.app import Dashboard
from politics.ops.dashboard.parts import PageParts
from politics.ops.dashboard.server import serving
from politics.ops.overview.timeline import KINDS, History
from tests.integration.conftest import MakeStage
from tests.support import commands
from tests.support.overview import row
from tests.support.processes import Process, free_port, running
from tests.support.programs.token_worker import now
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE

pytestmark = pytest.mark.one_process("browser")  # one process of tests starts it

POLITICS = Path(sys.executable).with_name("politics")
TOKEN = "an operator's token"
NARROW, WIDE = {"width": 390, "height": 844}, {"width": 1280, "height": 720}
QUIET = ["--disable-background-networking", "--disable-component-update", "--no-first-run"]
NOBODY = {"POLITICS_INTERFACES": "203.0.113.1"}  # other tests may have workers on this machine

expect.set_options(timeout=1000 * DEADLINE)

Visit = Callable[..., Page]


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Debian's chromium, for all tests of this module."""
    path = shutil.which("chromium")
    assert path, "install chromium: make tools"
    options: Any = {"executable_path": path, "args": QUIET, "timeout": 1000 * DEADLINE}
    with sync_playwright() as playwright, playwright.chromium.launch(**options) as chromium:
        yield chromium


@pytest.fixture(scope="module")
def window(browser: Browser) -> Page:
    """The window that the tests share: a new one costs as much as ten visits."""
    return browser.new_page()


@pytest.fixture(scope="module")
def timeless(browser: Browser) -> Page:
    """The window of those tests that change its clock, which nobody can take back."""
    return browser.new_page()


@pytest.fixture
def visit(window: Page) -> Iterator[Visit]:
    """Open a page. In the end no script has failed, and nothing was asked of anybody else."""
    errors: list[str] = []
    with contextlib.ExitStack() as stack:

        def open_page(url: str, page: Page = window, size: Any = WIDE) -> Page:
            stack.callback(page.goto, "about:blank")
            for event, listener in {
                "pageerror": lambda error: errors.append(str(error)),
                "console": lambda said: errors.append(said.text) if "Security Policy" in said.text else None,
                "request": lambda sent: None if sent.url.startswith(url) else errors.append(sent.url),
            }.items():
                page.on(event, listener)  # type: ignore[call-overload]
                stack.callback(page.remove_listener, event, listener)
            stack.callback(page.evaluate, "sessionStorage.clear()")
            stack.callback(page.unroute_all)
            page.set_default_timeout(1000 * DEADLINE)
            page.set_viewport_size(size)
            page.emulate_media(color_scheme="light")
            page.goto(url)
            return page

        yield open_page
    assert errors == []


@contextlib.contextmanager
def dashboard(*arguments: object, **environment: str) -> Iterator[tuple[Process, str]]:
    """Run the command; yields its process and the address of its page."""
    with running(POLITICS, "dashboard", *arguments, env={"POLITICS_JOBS": "", **environment}) as process:
        yield process, process.line("dashboard on ").partition("dashboard on ")[2]


@contextlib.contextmanager
def shown(*rows: Any, port: int = 0, **jobs: Any) -> Iterator[str]:
    """Serve a page that has seen these rows, and `jobs`, and on which one can act; yields its address."""
    history, parts = History(), PageParts()
    parts.publish("jobs", jobs, time.time() - 120)
    history.see(rows, time.time())
    parts.publish("store", {**history.told(time.time()), "where": "memory://", "hints": []}, time.time() + 3600)
    with serving(Dashboard(parts, Actions(MemoryRegister()), TOKEN), "127.0.0.1", port) as found:
        yield f"http://127.0.0.1:{found}/"


def group_of(page: Page, name: str) -> Any:
    """The line of a group."""
    return page.locator("details.group").filter(has=page.locator("b", has_text=re.compile(f"^{re.escape(name)}$")))


def terms_of(page: Page, name: str) -> list[dict[str, Any]]:
    """What the open line of a group says of who led, the first one first."""
    rows = (
        group_of(page, name)
        .locator("table.led tbody tr")
        .evaluate_all(
            """rows => rows.map(row => ({
            cells: [...row.cells].map(cell => cell.textContent),
            times: [...row.querySelectorAll("time")].map(each => Date.parse(each.dateTime) / 1000),
        }))"""
        )
    )
    return [
        {
            "pid": int(each["cells"][0].rpartition(":")[2]),
            "fence": int(each["cells"][-1]),
            "end": each["cells"][3],
            "since": each["times"][0],
            "until": each["times"][1] if len(each["times"]) > 1 else None,
        }
        for each in reversed(rows)
    ]


def test_what_is_shown_of_a_failover_is_what_happened(make_stage: MakeStage, old_store: str, visit: Visit) -> None:
    """A leader is killed: the page has the processes and fences that the workers wrote down, and the gap."""
    group = f"failover {os.getpid()}"
    stage = make_stage(old_store, group=group, lease_ttl=5.0)  # nobody else loses it, however busy we are
    stage.start(2)
    wall = max(time.time() - now() for _ in range(9))  # other processes may run between the two
    with dashboard(group, "--store", old_store, "--port", 0) as (_, url):
        page = visit(url)
        led = group_of(page, group)
        led.locator("summary").click()
        leader, first = stage.elected()
        expect(led.locator(".leader")).to_contain_text(f":{leader.pid}")
        sent = leader.send(signal.SIGKILL)
        leader.wait()
        dead = time.time()
        _, second = stage.elected(after=sent)
        expect(led.locator(".leader")).to_contain_text(f":{second['pid']}")
        expect(page.locator("#past .troubles li", has_text="fell silent during slot 1.")).to_have_count(1)
        terms = terms_of(page, group)
    assert [(term["pid"], term["fence"]) for term in terms] == [
        (each["pid"], each["fence"]) for each in (first, second)
    ]
    assert [term["end"] for term in terms] == ["fell silent", "leads"]
    silent, following = terms
    assert silent["until"] <= dead, "the last sign of life"
    assert sent + wall <= following["since"] <= second["t"] + wall
    # Less than a lease by as long as that look took which found the new leader: it counts from its beginning.
    assert following["since"] - silent["until"] > 0.7 * stage.options["lease_ttl"]


def test_a_silent_store_is_said_loudly(own_memcached: Memcached, visit: Visit) -> None:
    """The page answers all the same, and goes on when the store does."""
    with dashboard("mailer", "--store", own_memcached.url, "--port", 0, **NOBODY) as (_, url):
        page = visit(url)
        expect(page.locator("#headline")).to_have_text("Nothing needs your attention.")
        own_memcached.freeze()
        expect(page.locator("#headline")).to_have_text("No answer from the store.")
        expect(page.locator("#now li.bad")).to_contain_text(own_memcached.address)
        expect(page).to_have_title(re.compile(r"^\(1\) politics memcached://"))
        own_memcached.thaw()
        expect(page.locator("#headline")).to_have_text("Nothing needs your attention.")
        expect(page.locator("#past .troubles li").first).to_contain_text("No answer from the store")


def test_operators_act_with_the_token(make_stage: MakeStage, old_store: str, visit: Visit, tmp_path: Path) -> None:
    """They pause a group, let its leader hand over and try dead letters again; with a wrong token nothing is done."""
    group, jobs = f"orders {os.getpid()}", f"sqlite:///{tmp_path}/jobs.db"
    with Queue(jobs, "letters", retries=0) as letters:
        letters.put("Ann")
        job = letters.claim(DEADLINE)
        assert job
        with job:
            raise ValueError("no stamps")
    stage = make_stage(old_store, group=group, lease_ttl=5.0)
    stage.start(2)
    stage.elected()
    store = ["--store", old_store, "--jobs", jobs]
    with dashboard(group, *store, "--port", 0, POLITICS_TOKEN=TOKEN) as (process, url):
        page = visit(url)
        group_of(page, group).locator("summary").click()
        group_of(page, group).get_by_role("button", name="Pause").click()  # it is there once a slot has begun
        for token, answer in (("a guess", "That is not the token"), (TOKEN, "Paused.")):
            page.get_by_label("Token").fill(token)
            page.get_by_role("button", name="Yes").click()
            expect(page.locator("#answer")).to_contain_text(answer)
        page.get_by_role("button", name="Close").click()
        expect(page.locator("#now li.minor")).to_contain_text("Paused: what comes due is skipped.")

        def do(button: str) -> None:
            page.get_by_role("button", name=button).first.click()
            page.get_by_role("button", name="Yes").click()
            page.get_by_role("button", name="Close").click()

        asked = now()
        do("Hand over")
        successor, _ = stage.elected(after=asked)  # maybe before its predecessor writes that it has lost
        expect(group_of(page, group).locator(".leader")).to_contain_text(f":{successor.pid}")
        expect(page.locator(".letters li")).to_contain_text("ValueError: no stamps")
        do("Retry dead")
        expect(page.locator("#queues tbody td").nth(0)).to_have_text("0")  # dead
        expect(page.locator("#queues tbody td").nth(1)).to_have_text("1")  # waiting
        expect(page.locator("#queues h2")).to_have_text("Queues of jobs")
        assert process.line("an action without the right token was refused")
    with Queue(jobs, "letters") as letters:
        assert letters.claim(0)


@pytest.mark.parametrize("kept", [False, True])
def test_services_are_shown_with_their_loans(memcached: Memcached, visit: Visit, kept: bool) -> None:
    """What is registered on the network, or in the store, and what somebody has borrowed."""
    with Registry(f"lab{os.getpid()}", interfaces=["127.0.0.1"], store=memcached.url if kept else None) as lab:
        url = lab.register("Printer", print, "on the second floor")
        with dashboard("nobody", "--store", memcached.url, "--port", 0) as (_, address):
            service = visit(address).locator("#services li", has_text=url)
            expect(service).to_contain_text("on the second floor")
            with lab.borrow(url, timeout=DEADLINE):
                expect(service).to_contain_text("on loan")
            expect(service).not_to_contain_text("on loan")


def test_ctrl_c_ends_it_with_open_browsers_which_come_back(memcached: Memcached, visit: Visit, tmp_path: Path) -> None:
    """They say meanwhile that what they show is old. systemd hears that it is ready, lives, and stops."""
    port = free_port()
    command = ["nobody", "--store", memcached.url, "--port", port]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(DEADLINE)
        manager.bind(str(tmp_path / "notify"))
        systemd = {"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": "200000"}
        with dashboard(*command, **NOBODY, **systemd) as (process, url):
            page = visit(url)
            expect(page.locator("#about")).to_contain_text("memcached://")
            assert [manager.recv(100), manager.recv(100)] == [b"READY=1", b"WATCHDOG=1"]
            process.popen.send_signal(signal.SIGINT)
            assert process.result()[0] == 0
    expect(page.locator("#old")).to_contain_text("what you see is old")
    with dashboard(*command, **NOBODY):
        expect(page.locator("#old")).to_be_hidden()


@pytest.mark.parametrize(
    ("arguments", "sentence"),
    [
        (["--token", "short"], "--token must have 16 characters or more"),
        (["--host", "203.0.113.1"], "--port 7648 of --host 203.0.113.1 cannot be used"),
        (["--host", ""], "--host is empty"),
        (["--jobs", "pork"], "'pork' is no database for jobs"),
        (["x" * 81], "80 bytes at most"),
    ],
)
def test_what_cannot_work_is_refused(arguments: list[str], sentence: str) -> None:
    """With a sentence that says what is wrong."""
    ended = commands.politics("dashboard", "--store", "memory://", *arguments)
    assert (ended.status, sentence in ended.said) == (2, True), ended


def test_without_its_libraries_it_says_how_to_install_them(monkeypatch: pytest.MonkeyPatch) -> None:
    """They are an extra."""
    monkeypatch.delitem(sys.modules, "politics.ops.dashboard.server")
    monkeypatch.setitem(sys.modules, "uvicorn", None)
    ended = commands.politics("dashboard", "--store", "memory://")
    assert (ended.status, "pip install 'starlette>=" in ended.said) == (2, True), ended


def test_a_hundred_groups_are_found_with_the_keyboard(visit: Visit) -> None:
    """A filter, arrows from line to line, and Enter to open one."""
    at = time.time()
    rows = [row(f"group {number:02}", since=at - 60 * number, sign=at) for number in range(100)]
    with shown(*rows) as url:
        page = visit(url)
        expect(page.locator("details.group:visible")).to_have_count(100)
        page.keyboard.press("/")
        page.keyboard.type("group 7")
        expect(page.locator("details.group:visible")).to_have_count(10)
        for key in ("ArrowDown", "ArrowDown", "Enter"):
            page.keyboard.press(key)
        expect(page.locator("details.group[open] b")).to_have_text("group 71")
        expect(page.locator("details.group[open] table.led")).to_be_visible()


def test_it_fits_a_telephone(visit: Visit) -> None:
    """Nothing is wider than the screen, however long the names are; and light and dark are different."""
    host = {"host": "db-replica-17.example.org", "pid": 4194304}
    led = row("nightly/" + "mail" * 18, leader=host, since=time.time(), sign=time.time(), split=True)
    with shown(led, row("b", paused=True)) as url:
        page = visit(url, size=NARROW)
        for line in page.locator("summary:visible").all():
            line.click()
        for dark in (False, True):
            page.emulate_media(color_scheme="dark" if dark else "light")
            assert page.evaluate("document.documentElement.scrollWidth") == NARROW["width"]
            paper = page.evaluate("getComputedStyle(document.documentElement).backgroundColor")
            red = int(re.findall(r"\d+", paper)[0])
            assert red < 64 if dark else red > 192


def test_a_stranger_cannot_put_anything_into_the_page(visit: Visit) -> None:
    """Whatever somebody announces or writes into a store is text."""
    evil = '<img src="http://203.0.113.1/" onerror="document.title=1"><script>document.title=2</script>'[:80]
    at = time.time()
    member = {"host": evil, "pid": 1, "leads": True, "fence": 1, "store": evil}
    rows = [
        row(evil, leader={"host": evil, "pid": 1}, members=[member], since=at, sign=at, split=True),
        row("__proto__", None, state="unreadable", trouble=evil),
        row("constructor", since=at, sign=at, slot=None, tick=evil, next=evil, work="failed"),
    ]
    with shown(*rows) as url:
        page = visit(url)
        expect(page.locator("details.group")).to_have_count(3)
        for line in page.locator("summary:visible").all():
            line.click()
        expect(group_of(page, evil).locator(".leader")).to_contain_text(evil)
        assert page.locator("img, script:not([src])").count() == 0
        expect(page).to_have_title("(3) politics memory://")


def test_a_page_without_a_leader_says_so_first(visit: Visit) -> None:
    """In the headline, and at the group; a click on its name in the list leads there."""
    at = time.time()
    dead = row("billing", since=at - 900, sign=at - 60)
    with shown(*[row(f"group {n}", since=at, sign=at) for n in range(9)], dead) as url:
        page = visit(url)
        expect(page.locator("#headline")).to_have_text("billing has no leader.")
        page.locator("#now button", has_text="billing").click()
        expect(page.locator("details.group[open] summary")).to_be_focused()
        expect(page.locator("details.group[open] .state")).to_have_text("no leader")


def test_a_group_with_a_trouble_does_not_look_healthy(visit: Visit, monkeypatch: pytest.MonkeyPatch) -> None:
    """Two leaders in two stores are the worst; a job that fails each minute is led, and yet its line is red."""
    monkeypatch.setitem(KINDS, "split", 0.0)
    at = time.time()
    led = {"since": at, "sign": at}
    with shown(row("a", **led), row("sync", **led, failures=7), row("mailer", **led, split=True)) as url:
        page = visit(url)
        expect(page.locator("#headline")).to_have_text("mailer may have two leaders.")
        expect(page.locator("details.group.bad b")).to_have_text(["mailer", "sync"])
        expect(group_of(page, "sync").locator(".trouble")).to_have_text("The work has failed 7 times in a row.")
        expect(group_of(page, "a").locator(".trouble")).to_be_empty()


def test_what_is_true_of_many_is_said_once(visit: Visit) -> None:
    """So one cause does not fill a phone. That the page is old is said on the screen, however far down somebody is."""
    at = time.time()
    failing = [row(f"sync {number}", since=at, sign=at, failures=7) for number in range(9)]
    letters = [{"job": job, "queue": "letters", "ended": at, "error": "OSError: no stamps"} for job in (17, 16)]
    with shown(*failing, queues=[queue(dead=2)], letters=letters, wrong=[], past=[]) as url:
        page = visit(url, size=NARROW)
        expect(page.locator("#now li")).to_have_count(1)
        expect(page.locator(".letters li")).to_contain_text("letters 17, 16 OSError: no stamps")
        page.locator("#now button", has_text="sync 8").click()
        expect(group_of(page, "sync 8").locator("summary")).to_be_focused()
    expect(page.locator("#old")).to_be_in_viewport()


def test_text_from_right_to_left_moves_nothing_beside_it(visit: Visit) -> None:
    """The number of a dead letter stays behind the name of its queue, and its time behind the error."""
    hebrew = "\u05d3\u05d5\u05d7\u05d5\u05ea"
    letter = {"job": 17, "queue": hebrew, "ended": time.time(), "error": f"{hebrew} 12"}
    with shown(row("a"), queues=[queue(queue=hebrew, dead=1)], letters=[letter], wrong=[], past=[]) as url:
        line = visit(url).locator(".letters li")
        expect(line.locator("small")).to_be_visible()
        places = line.evaluate(
            """line => {
                const [name, number] = line.querySelector("b").childNodes;
                return [name, number, line.querySelector(".error"), line.querySelector("small")].map(node => {
                    const range = document.createRange();
                    range.selectNodeContents(node);
                    return range.getBoundingClientRect().left;
                });
            }"""
        )
        assert places == sorted(places)


def queue(**more: Any) -> dict[str, Any]:
    """A queue of jobs as the page gets it."""
    counts = dict.fromkeys(("waiting", "later", "running", "done", "dead"), 0)
    return {"queue": "letters", **counts, "oldest": None, "paused": False, **more}


def test_an_answer_is_that_to_the_question_which_is_shown(visit: Visit) -> None:
    """An order is sent once, however often somebody clicks; its answer is not taken for that to the next one."""
    with shown(row("mailer"), row("report")) as url:
        page, sent = visit(url), list[Route]()
        page.route("**/act", sent.append)

        def question(number: int) -> Route:
            while len(sent) <= number:  # the page says that it asks before its question is here
                page.wait_for_timeout(10)
            return sent[number]

        for name in ("mailer", "report"):
            group_of(page, name).locator("summary").click()
            group_of(page, name).get_by_role("button", name="Pause").click()
            if name == "mailer":
                page.get_by_label("Token").fill(TOKEN)
                page.get_by_role("button", name="Yes").dblclick()
                expect(page.locator("#answer")).to_have_text("…")
                page.keyboard.press("Escape")
        with page.expect_response("**/act") as answered:
            question(0).fulfill(json={"said": "Paused."})
        answered.value.finished()
        page.get_by_role("button", name="Yes").click()
        expect(page.locator("#answer")).to_have_text("…")
        question(1).fulfill(json={"said": "Paused, too."})
        expect(page.locator("#answer")).to_have_text("Paused, too.")
        assert [each.request.post_data_json["name"] for each in sent] == ["mailer", "report"]
        assert "authorization" not in sent[0].request.headers  # the browser puts the password for a proxy there


def test_a_page_that_stays_open_tells_the_right_times(visit: Visit, timeless: Page) -> None:
    """What waits for longer and longer, how old that is, and the date of what is from yesterday."""
    with shown(row("mailer", paused=True), queues=[queue(oldest=time.time() - 20)]) as url:
        page = visit(url, timeless)
        age = page.locator("#queues tbody td").nth(5)
        expect(age).to_have_text(re.compile(r"\d+ s"))
        expect(age).not_to_have_text(age.inner_text())
        expect(page.locator("#queues h2")).to_have_text(re.compile("^Queues of jobs, as of "))
        page.clock.install()
        page.reload()
        trouble = page.locator("#now li small")
        expect(trouble).to_have_text(re.compile(r"^since before [\d:]+$"))
        page.clock.fast_forward("24:00:00")
        expect(trouble).to_have_text(re.compile(r"^since before \w+,? \d+ \w+ [\d:]+$"))


def test_a_first_message_may_take_long(visit: Visit, timeless: Page) -> None:
    """Over a slow line it is not asked for again before it has come."""
    with shown(row("mailer")) as url:
        page, asked = visit(url, timeless), list[Route]()
        page.clock.install()
        page.goto("about:blank")  # the page that is there may ask as well
        page.route("**/events", asked.append)
        page.goto(url)
        while not asked:  # it comes after the page
            page.wait_for_timeout(10)
        page.clock.run_for(12_000)
        assert len(asked) == 1


def test_a_hidden_tab_keeps_no_connection(visit: Visit) -> None:
    """A browser has six for a server, so the seventh tab would stay empty. One that is seen again connects at once."""
    hide = """hidden => {
        Object.defineProperty(document, "hidden", {get: () => hidden, configurable: true});
        document.dispatchEvent(new Event("visibilitychange"));
    }"""
    with shown(row("mailer")) as url:
        page = visit(url)
        expect(page.locator("details.group")).to_have_count(1)
        with page.expect_event("requestfailed", lambda sent: sent.url == f"{url}events"):  # it was closed here
            page.evaluate(hide, True)
        with page.expect_request(f"{url}events"):
            page.evaluate(hide, False)


def test_a_page_whose_files_are_not_found_says_why(visit: Visit) -> None:
    """As behind a proxy, if the address ends without a slash."""
    with shown(row("mailer")) as url:
        page = visit(url)
        notice = page.get_by_text("has to end with a slash")
        expect(notice).to_be_hidden()
        page.route("**/page.*", lambda route: route.fulfill(status=404))
        page.reload()
        expect(notice).to_be_visible()
        expect(page.get_by_text("Nothing, as far as")).to_be_hidden()


def test_another_dashboard_in_the_place_of_this_one(visit: Visit) -> None:
    """What only the first one knew is gone; an open group stays as it is."""
    port = free_port()
    with shown(row("b"), port=port, queues=[queue()], wrong=[]) as url:
        page = visit(url)
        expect(page.locator("#queues")).to_be_visible()
        group_of(page, "b").locator("summary").click()
        page.evaluate("getSelection().selectAllChildren(document.querySelector('details[open] .name b'))")
    with shown(row("a"), row("b"), port=port):
        expect(page.locator("details.group")).to_have_count(2)
        expect(page.locator("#queues")).to_be_hidden()
        assert page.evaluate("String(getSelection())") == "b"
