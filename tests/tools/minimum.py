"""Print pip constraints that pin each dependency to its lower bound in pyproject.toml, for `make minimum`."""

import itertools
import re
import tomllib
from collections.abc import Iterator

from tests.support.processes import ROOT

DEVELOPMENT_EXTRAS = {"bench", "dev", "docs", "test", "types"}
"""The extras that only contributors install."""
RAISED_BY_CELERY = {"kombu==5.5": "kombu==5.6", "tzdata==2024.1": "tzdata==2025.2"}
"""The lower bounds that cannot be installed beside the celery extra, and the lowest versions that can."""


def constraints() -> Iterator[str]:
    """Yield `name==version` for each runtime dependency. Development tools are not pinned."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [needed for extra, needed in project["optional-dependencies"].items() if extra not in DEVELOPMENT_EXTRAS]
    for requirement in itertools.chain(project["dependencies"], *extras):
        bound = re.fullmatch(r"([\w.-]+)(?:\[\w+\])?>=([\w.]+)(?:,<\w+)?(?:; .+)?", requirement)
        assert bound, f"{requirement!r} in pyproject.toml has no lower bound of the form name>=version"
        yield f"{bound[1]}=={bound[2]}"


if __name__ == "__main__":
    for constraint in constraints():
        print(RAISED_BY_CELERY.get(constraint, constraint))
    print("fastapi<0.116")  # later versions need a newer Starlette, and pip would try each one
    print("anyio<4.11")  # later versions deprecate a name that the oldest Starlette's test client uses
