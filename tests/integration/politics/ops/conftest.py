"""The browser for the dashboard's tests."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.waiting import DEADLINE

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    from tests.support.browser import chromium  # only the browser's tests need playwright

    with chromium() as started:
        yield started


@pytest.fixture(scope="module")
def window(browser: Browser) -> Page:
    """A shared page, because opening a new one costs as much as ten visits."""
    return browser.new_page()


@pytest.fixture(scope="module")
def fake_clock_window(browser: Browser) -> Page:
    """A separate page for tests that install a fake clock, which cannot be undone."""
    return browser.new_page()


@pytest.fixture
def visit(window: Page) -> Iterator[Callable[..., Page]]:
    """Open a URL. On teardown, check that no script failed and no other origin was contacted."""
    errors: list[str] = []
    with contextlib.ExitStack() as stack:

        def open_page(url: str, page: Page = window, size: Any = None) -> Page:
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
            page.set_viewport_size(size or {"width": 1280, "height": 720})
            page.emulate_media(color_scheme="light")
            page.goto(url)
            return page

        yield open_page
    assert errors == []
