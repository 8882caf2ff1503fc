"""A world whose workers take buckets in batches, as feed consumers do."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterator
from unittest.mock import patch

import politics.sharing.consumer
import politics.sharing.life_cycle
from politics.sharing.consumer import Consumer
from tests.simulation.sharing import SharingWorld

BATCH_SIZE = 4


class BatchWorld(SharingWorld):
    """Buckets take up to a second but are still batched, so many are returned before they start."""

    pools = True

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        many = functools.partial(Consumer, max_batch=BATCH_SIZE)
        with (
            super()._patched(),
            patch.object(politics.sharing.life_cycle, "Consumer", many),
            patch.object(politics.sharing.consumer, "next_batch_size", lambda _done, _seconds, most: most),
            patch.object(politics.sharing.consumer, "BATCH_TARGET_SECONDS", 0.3),
        ):
            yield
