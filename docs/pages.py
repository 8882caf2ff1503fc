"""Makes a site of the pages as they are: `make docs`.

The pages link to each other, to the README and to examples by their paths in the repository, so that the links work
wherever the repository is shown. MkDocs knows one folder only. So here each file gets its path in the repository as its
name, and all that a page links to becomes a part of the site: a page, a picture, or else a page that shows the file.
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
"""What a browser would load from another server."""


class Source(File):
    """A file that is shown as it is, on a page of its own."""

    def is_documentation_page(self) -> bool:
        """Return that it becomes a page."""
        return True

    @property
    def content_string(self) -> str:
        """The Markdown of that page. A search finds all other pages first."""
        path = Path(self.src_dir, self.src_uri)
        code = f"~~~~~~ {path.suffix.removeprefix('.')}\n{path.read_text(encoding='utf-8')}\n~~~~~~"
        return f"---\nsearch: {{boost: 0.3}}\n---\n# {self.src_uri}\n\n{code}\n"


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Put the pages of the first folder and of docs/, and all that they link to, in the place of what is in docs/."""
    docs = Path(config.docs_dir)
    names = sorted(path.name for path in docs.parent.glob("*.md"))
    for file in [file for file in files if file.src_dir == config.docs_dir]:
        files.remove(file)
        if not file.src_uri.endswith(".py"):
            names.append(f"{docs.name}/{file.src_uri}")
    for name in names:  # which grows
        path = docs.parent / name
        if not files.get_file_from_path(name) and path.is_file():
            files.append(_made(name, config))
            if path.suffix == ".md":
                links = LINK.findall(path.read_text(encoding="utf-8"))
                names += [posixpath.normpath(posixpath.join(posixpath.dirname(name), link)) for link in links]
    return files


def _made(name: str, config: MkDocsConfig) -> File:
    """Return the file of that name as a part of the site."""
    shown = not name.endswith((".md", ".svg", ".png", ".js", ".css"))
    root = str(Path(config.docs_dir).parent)
    file = (Source if shown else File)(name, root, config.site_dir, config.use_directory_urls)
    if shown:
        file.dest_uri, file.inclusion = f"{name}.html", InclusionLevel.NOT_IN_NAV
    file.dest_uri = file.dest_uri.removeprefix("docs/")
    return file


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Rank the API reference below the guides in search, and unescape `|` in inline code for Python-Markdown."""
    if "/reference/" in page.file.src_uri:
        page.meta["search"] = {"boost": 0.1}
    if isinstance(page.file, Source):
        return markdown
    return re.sub(r"`[^`\n]*`", lambda code: code[0].replace(r"\|", "|"), markdown)


def on_page_content(html: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Link the pages that docstrings name by their paths."""

    def link(path: re.Match[str]) -> str:
        file = files.get_file_from_path(path[0])
        return f'<a href="{file.url_relative_to(page.file)}">{path[0]}</a>' if file else path[0]

    return re.sub(r"docs/[\w-]+\.md", link, html) if "/reference/" in page.file.src_uri else html


def on_post_page(output: str, page: Page, config: MkDocsConfig) -> None:
    """Refuse a page that would load anything from another server."""
    for asset in ASSET.findall(output):
        log.warning("%s loads something from elsewhere: %s", page.file.src_uri, asset)
