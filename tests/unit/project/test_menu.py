"""The manual's menu matches its pages."""

import re

from tests.support.processes import ROOT

ENTRY = re.compile(r'^ +- "?(.+?)"?: ([\w/.-]+\.md)$', re.MULTILINE)


def test_a_title_is_the_same_in_the_menu_and_on_the_page() -> None:
    in_menu = {page: title for title, page in ENTRY.findall((ROOT / "mkdocs.yml").read_text())}
    assert in_menu.keys() >= {f"docs/{page.name}" for page in ROOT.glob("docs/*.md")}
    del in_menu["README.md"]  # its title is the project's name
    on_page = {page: (ROOT / page).read_text().splitlines()[0].removeprefix("# ") for page in in_menu}
    assert on_page == in_menu
