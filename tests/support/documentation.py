"""Find the code of the manual, and the tests of the examples."""

import re
from collections.abc import Iterator
from pathlib import Path


def blocks(page: Path, after: str = "") -> Iterator[str]:
    """Yield the Python code blocks of a page, or only those that follow the text `after`."""
    text = page.read_text()
    yield from re.findall(r"^```python\n(.*?)^```$", text[text.index(after) :], re.MULTILINE | re.DOTALL)


def runs(example: Path, test: str) -> bool:
    """Return whether a test's source mentions the example and its directory."""
    folder, name = example.parent.name, rf'"{example.stem}(\.py)?"'
    return f'"{folder}/{example.stem}"' in test or (f'"{folder}"' in test and re.search(name, test) is not None)
