"""Services as their users see them: real processes live through a story of routine events, and a judge reads a ledger.

    python -m tests.hosts.stories                                  # the fixed story, on both transports
    python -m tests.hosts.stories --seeds 1-30 --transport store   # random stories, several at a time
    python -m tests.hosts.stories --seeds 7 --provider 1.9.0       # the provider is a release; so is `--client`

`actors` has the users' programs, `lab` the hosts, events and stories, and `judge` the promises and their stated limits.
A seed fixes the events and their order, but not how the processes are scheduled.
"""

import json
from pathlib import Path

from tests.hosts.network import inside
from tests.hosts.stories.judge import Verdict, judge
from tests.released import packages_of

TRANSPORTS = ("mdns", "store")
MAX_STORY_SECONDS = 400


def play(folder: Path, transport: str, seed: int | None = None, provider: str = "", client: str = "") -> Verdict:
    """Play a story in namespaces of its own, and judge the ledger that it leaves in `folder`.

    Without a `seed`, it is the fixed story. `provider` and `client` name a release to run instead of this checkout.
    Borrowers count as clients.
    """
    releases = {"provider": provider, "client": client, "borrower": client}
    packages = {role: str(packages_of(release)) for role, release in releases.items() if release}
    settings = {"folder": str(folder), "transport": transport, "seed": seed, "packages": packages}
    inside("tests.hosts.stories.lab", json.dumps(settings), seconds=MAX_STORY_SECONDS)
    return judge([json.loads(line) for line in (folder / "ledger").read_text().splitlines()])
