"""Retry and Run now act only on the progress that the page has shown."""

from typing import Any

import pytest

from election import ElectionError
from politics import TokenWorker, resumable
from politics.ops.dashboard.actions import Actions
from politics.ops.dashboard.row_json import row_json
from politics.ops.status.group_status import read_rows


@pytest.fixture
def sent(fake_clock: Any) -> list[int]:
    """The items that `mailer` has done. Its run has failed at the third of four, which would now succeed."""
    items = list[int]()
    errors = [OSError("no stamps")]

    @resumable(lambda: [1, 2, 3, 4])
    def mail(item: int) -> None:
        if item == 3 and errors:
            raise errors.pop()
        items.append(item)

    TokenWorker(group="mailer", iteration_length=3600, on_error="done").start(mail)
    fake_clock.advance(30)
    return items


@pytest.mark.parametrize(("action", "expected"), [("retry", [1, 2, 3, 4]), ("run", [1, 2, 1, 2, 3, 4])])
def test_action_needs_the_current_position(
    sent: list[int], fake_clock: Any, fake_store: Any, action: str, expected: list[int]
) -> None:
    link = fake_store.link()
    shown = row_json(read_rows(link, "mailer")[0])
    assert shown["can_retry"]
    for outdated in ("none", "1/4"):
        with pytest.raises(ElectionError, match="nothing was done"):
            Actions(link).do(action, "mailer", outdated)
    fake_clock.advance(30)
    assert sent == [1, 2]

    Actions(link).do(action, "mailer", shown["position"])
    fake_clock.advance(30)
    assert sent == expected
    assert not row_json(read_rows(link, "mailer")[0])["can_retry"]
