"""Check in Chromium that the manual's search finds the guide first for common questions.

Run it with the development environment's Python after `make docs`. It exits with 1 if another page comes first.
"""

import shutil
import sys
from pathlib import Path
from urllib.parse import urlsplit

from playwright.sync_api import Page, expect, sync_playwright

SITE = Path(__file__).resolve().parents[2] / "site"
OFFLINE = ["--disable-background-networking", "--disable-component-update", "--no-first-run"]
WAIT_MS = 60_000
GUIDES = {
    "retry": "failures",
    "authentication": "security",
    "configuration": "deployment",
    "Django": "web-applications",
    "preload": "web-applications",
    "cancel": "troubleshooting",
    "timeout": "stopping",
    "logging": "web-applications",
    "politics status": "cli",
}


def results(page: Page, query: str) -> list[str]:
    """Return the names of the pages that a search lists, best first."""
    box, status = page.locator(".md-search__input"), page.locator(".md-search-result__meta")
    for text, expected in (("", "Type to start searching"), (query, "matching document")):
        box.click()
        box.fill(text)
        box.press("End")  # the search reacts to keys
        expect(status).to_contain_text(expected, timeout=WAIT_MS)
    links = page.locator(".md-search-result__item > a:first-child")
    if not status.inner_text().startswith("No"):
        links.first.wait_for()
    return [Path(urlsplit(link.get_attribute("href") or "").path).stem for link in links.all()]


def main() -> int:
    """Print the first results of each query, and return the exit status."""
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=OFFLINE).new_page()
        page.goto((SITE / "index.html").as_uri())
        found = {query: results(page, query) for query in GUIDES}
    wrong = [query for query, pages in found.items() if pages[:1] != [GUIDES[query]]]
    for query, pages in found.items():
        print(f"{query}: {', '.join(pages[:3])}" + (f" (expected {GUIDES[query]} first)" if query in wrong else ""))
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
