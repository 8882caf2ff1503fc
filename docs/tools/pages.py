"""MkDocs hooks that build the site from the repository's own layout.

Pages link to each other, to the README and to the examples by their repository paths, so that the links also work in a
source browser. MkDocs reads only one directory, so these hooks give it every linked file under its repository path.
"""

import posixpath
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.plugins import get_plugin_logger
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page

log = get_plugin_logger("pages")

LINK = re.compile(r"\]\(([^)#\s:]+)(?:#[^)]*)?\)")
"""A link to another file of the repository."""
ASSET = re.compile(r"<(?:script|img|iframe|link rel=\"?(?:stylesheet|preconnect|icon))\b[^>]*=\"?(?:https?:)?//[^>]*")
"""A tag that makes the browser load an external resource."""
CHECKOUT_NOTE = re.compile(r"^In a checkout, .*?\n\n", re.MULTILINE | re.DOTALL)
"""The paragraph of an API page that stands in for the docstrings, which only the built page shows."""
SEARCH_BOOST = {
    "Start here": 0.5,
    "Add-ons": 0.5,
    "Reference": 0.25,
    "Project": 0.2,
}
"""The weight in search of the pages in a section of the navigation. A guide's is 1."""
# These pages have "politics" in their titles, so with more weight they would come first for "politics status".
API_BOOST = 0.02
README_BOOST = 0.05
FOR_CONTRIBUTORS = ("CONTRIBUTING.md", "contributing/")
"""These pages are built, so that links to them work, but are left out of the menu and the search."""


class SourceFile(File):
    """A linked file that is not Markdown, such as an example. It gets a page that shows its content."""

    def is_documentation_page(self) -> bool:
        """Tell MkDocs to render this file as a page."""
        return True

    @property
    def content_string(self) -> str:
        """The page's Markdown. It is left out of search, where words in code would outrank the guides."""
        path = Path(self.src_dir, self.src_uri)
        code = f"~~~~~~ {path.suffix.removeprefix('.')}\n{path.read_text(encoding='utf-8')}\n~~~~~~"
        return f"---\nsearch: {{exclude: true}}\n---\n# {self.src_uri}\n\n{code}\n"


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Replace MkDocs's file list with the top-level pages, docs/, and every file that they link to."""
    docs = Path(config.docs_dir)
    names = sorted(path.name for path in docs.parent.glob("*.md"))
    for file in [file for file in files if file.src_dir == config.docs_dir]:
        files.remove(file)
        if not file.src_uri.endswith((".py", ".pyc")):
            names.append(f"{docs.name}/{file.src_uri}")
    for name in names:  # the loop appends the targets of links
        path = docs.parent / name
        if not files.get_file_from_path(name) and path.is_file():
            files.append(_site_file(name, config))
            if path.suffix == ".md":
                links = LINK.findall(path.read_text(encoding="utf-8"))
                names += [posixpath.normpath(posixpath.join(posixpath.dirname(name), link)) for link in links]
    return files


def _site_file(name: str, config: MkDocsConfig) -> File:
    """Return the site's file for a repository path."""
    is_source = not name.endswith((".md", ".svg", ".png", ".js", ".css"))
    root = str(Path(config.docs_dir).parent)
    file = (SourceFile if is_source else File)(name, root, config.site_dir, config.use_directory_urls)
    if is_source:
        file.dest_uri, file.inclusion = f"{name}.html", InclusionLevel.NOT_IN_NAV
    if name.startswith(FOR_CONTRIBUTORS):
        file.inclusion = InclusionLevel.NOT_IN_NAV
    file.dest_uri = file.dest_uri.removeprefix("docs/")
    return file


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Rank other pages below the guides in search, drop `CHECKOUT_NOTE`, and unescape `|` in inline code."""
    section = page.ancestors[-1].title if page.ancestors else None
    if "/reference/" in page.file.src_uri:
        page.meta["search"] = {"boost": API_BOOST}
        markdown = CHECKOUT_NOTE.sub("", markdown)
    elif page.file.src_uri == "README.md":
        page.meta["search"] = {"boost": README_BOOST}
    elif page.file.src_uri.startswith(FOR_CONTRIBUTORS):
        page.meta["search"] = {"exclude": True}
    elif section in SEARCH_BOOST:
        page.meta["search"] = {"boost": SEARCH_BOOST[section]}
    if isinstance(page.file, SourceFile):
        return markdown
    return re.sub(r"`[^`\n]*`", lambda code: code[0].replace(r"\|", "|"), markdown)


def on_page_content(html: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """In the API reference, turn paths such as docs/leases.md into links."""

    def link(path: re.Match[str]) -> str:
        file = files.get_file_from_path(path[0])
        return f'<a href="{file.url_relative_to(page.file)}">{path[0]}</a>' if file else path[0]

    return re.sub(r"(?:docs|contributing)/[\w-]+\.md", link, html) if "/reference/" in page.file.src_uri else html


def on_post_page(output: str, page: Page, config: MkDocsConfig) -> None:
    """Warn about external resources, which fails the strict build."""
    for asset in ASSET.findall(output):
        log.warning("%s loads an external resource: %s", page.file.src_uri, asset)
