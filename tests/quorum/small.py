"""The small worlds that are explored exhaustively."""

from tests.quorum.explore import SmallWorld

A, B, C = range(3)

ALONE = SmallWorld(
    "two clients try to create an existing register, then use it",
    ((0, ("create", "swap")), (1, ("create", "look"))),
    ("create",),
    timeouts=2,
    forgets=0,
    kept=True,
)
BOTH = SmallWorld(
    "two clients try to create an existing register",
    ((0, ("create",)), (1, ("create",))),
    ("create",),
    timeouts=2,
    forgets=0,
    kept=True,
)
"""A subset of `ALONE`."""
CREATORS = SmallWorld(
    "two creators", ((0, ("create",)), (1, ("create",))), timeouts=0, forgets=0, kept_once_created=True
)
THREE = SmallWorld(
    "three creators",
    ((0, ("create",)), (1, ("create",)), (2, ("create",))),
    # Only C accepts the first creator's value, because the second has taken B. The third has not started.
    opening=((0, (A, B, C)), (0, (B, C)), (1, (A, B, C)), (1, (A, B)), (0, (C, B))),
    timeouts=0,
    forgets=0,
    kept_once_created=True,
)
RENEWALS = SmallWorld("a renewal, and a reader that settles it", ((0, ("swap",)), (1, ("look", "settle"))), ("create",))
OVERTAKEN = SmallWorld(
    "a renewal with an overtaken write, and a reader that settles it",
    ((0, ("swap",)), (1, ("look", "settle"))),
    ("create",),
    timeouts=0,
    overtakes=1,
    forgets=0,
    kept=True,
)
REPAIR = SmallWorld(
    "a renewal with a repair, while another settles, and one server forgets",
    ((0, ("swap", "repair", "swap")), (1, ("look", "settle"))),
    ("create",),
    (2,),
)
RIVALS = SmallWorld(
    "two swappers, one of which reuses an old version",
    ((0, ("swap", "old", "swap")), (1, ("look", "settle", "swap"))),
    ("create",),
)
CHANGED = SmallWorld(
    "a late repair and a failed create",
    ((0, ("swap",)), (0, ("repair",)), (1, ("create",)), (2, ("look",))),
    ("create",),
    timeouts=2,
    forgetful=(0,),
)
FIRST = SmallWorld("two creators that then use the register", ((0, ("create", "swap")), (1, ("create", "look"))))

SHORT = (ALONE, THREE, OVERTAKEN)
LONG = (CREATORS, RENEWALS, REPAIR, RIVALS, CHANGED, FIRST)
