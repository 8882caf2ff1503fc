"""Starts the system's Chromium."""

import contextlib
import shutil
from collections.abc import Iterator

from playwright.sync_api import Browser, sync_playwright

from tests.support.waiting import DEADLINE

QUIET = ["--disable-background-networking", "--disable-component-update", "--no-first-run"]


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    path = shutil.which("chromium")
    assert path, "install chromium: make tools"
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=path, args=QUIET, timeout=1000 * DEADLINE) as browser,
    ):
        yield browser
