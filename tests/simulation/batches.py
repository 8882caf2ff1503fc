"""A world whose workers take several buckets at a time, as the loops over a feed do."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterator
from unittest.mock import patch

import politics.sharing.consumer
import politics.sharing.run
from politics.sharing.consumer import Consumer
from tests.simulation.sharing import SharingWorld

MOST = 4


class BatchWorld(SharingWorld):
    """Buckets take up to a second here, and come together all the same. So many are given back before they begin."""

    pools = True

    @contextlib.contextmanager
    def _reigning(self) -> Iterator[None]:
        many = functools.partial(Consumer, max_batch=MOST)
        with (
            super()._reigning(),
            patch.object(politics.sharing.run, "Consumer", many),
            patch.object(politics.sharing.consumer, "next_batch_size", lambda _done, _seconds, most: most),
            patch.object(politics.sharing.consumer, "BATCH_TARGET_SECONDS", 0.3),
        ):
            yield
