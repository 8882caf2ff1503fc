"""The first worker of the README and of the quickstart fails over while its reader is still watching."""

from unittest.mock import Mock

import pytest

from politics.testing import Rehearsal
from tests.support.documentation import blocks
from tests.support.processes import ROOT

PATIENCE_SECONDS = 15


@pytest.mark.parametrize("page", ["README.md", "docs/quickstart.md"])
@pytest.mark.parametrize("killed_after", [1, 4, 12])
def test_standby_prints_soon_after_the_leader_dies(politics_rehearsal: Rehearsal, page: str, killed_after: int) -> None:
    printed = Mock()
    module = {"__name__": "mailer", "print": printed}
    exec(next(blocks(ROOT / page)), module)
    clock = politics_rehearsal.clock
    workers = politics_rehearsal.two_workers(module["Mailer"])
    clock.advance(killed_after)
    [leader] = [worker for worker in workers if worker.is_leader]
    [standby] = [worker for worker in workers if worker is not leader]

    clock.pause(leader)
    printed.reset_mock()
    clock.advance(PATIENCE_SECONDS)

    assert standby.is_leader
    printed.assert_any_call("Dear Bob")
