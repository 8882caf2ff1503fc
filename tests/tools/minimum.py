"""Print the lowest version of each dependency that pyproject.toml allows, as constraints for pip: `make minimum`."""

import itertools
import re
import tomllib
from collections.abc import Iterator

from tests.support.processes import ROOT

FOR_US = {"bench", "dev", "docs", "test", "types"}
"""The extras that are not for users."""


def constraints() -> Iterator[str]:
    """Yield `name==version` for each dependency of users; the tools of development may be as new as they like."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [needed for extra, needed in project["optional-dependencies"].items() if extra not in FOR_US]
    for requirement in itertools.chain(project["dependencies"], *extras):
        bound = re.fullmatch(r"([\w.-]+)(?:\[\w+\])?>=([\w.]+)(?:,<\w+)?(?:; .+)?", requirement)
        assert bound, f"{requirement!r} in pyproject.toml has no lower bound of the form name>=version"
        if "win32" not in requirement:  # elsewhere, other packages choose the version
            yield f"{bound[1]}=={bound[2]}"


if __name__ == "__main__":
    # The celery extra needs kombu 5.6, so the amqp extra's lower bound cannot be installed beside it.
    print("\n".join(constraints()).replace("kombu==5.5", "kombu==5.6"))
    print("fastapi<0.116")  # later ones want a newer Starlette, and pip would look at each of them
