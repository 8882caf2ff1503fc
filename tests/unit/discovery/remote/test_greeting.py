"""When the wait for a slow server's greeting ends."""

from math import inf

import pytest

from discovery.remote.greeting import GreetingWait


class SlowServer:
    """Greets at one time, and answers other connections until another. Waiting for it moves the clock."""

    def __init__(self, greets_at, answers_until, can_fail_over_at=inf):
        self.now = 0.0
        self.greets_at = greets_at
        self.wait = GreetingWait(
            silence=lambda: max(0, self.now - answers_until),
            max_silence=2,
            clock=lambda: self.now,
            deadline=29,
            fail_over=lambda: self.now >= can_fail_over_at,
        )

    def greet(self, seconds):
        self.now = min(self.now + seconds, self.greets_at)
        if self.now < self.greets_at:
            raise TimeoutError
        return "hello"


@pytest.mark.parametrize(("greets_at", "overtime"), [(1, 0), (21, 19)])
def test_server_that_keeps_answering_is_waited_for(greets_at, overtime):
    server = SlowServer(greets_at, answers_until=inf)
    assert server.wait.run(server.greet, 2) == "hello"
    assert server.wait.overtime == overtime


@pytest.mark.parametrize(
    ("answers_until", "can_fail_over_at", "ends_at"),
    [
        pytest.param(-inf, inf, 2, id="never answered"),
        pytest.param(0, inf, 2, id="frozen"),
        pytest.param(7, inf, 9, id="freezes later"),
        pytest.param(inf, inf, 29, id="deadline"),
        pytest.param(inf, 0, 2, id="another provider"),
        pytest.param(inf, 5, 6, id="another provider appears"),
    ],
)
def test_wait_ends(answers_until, can_fail_over_at, ends_at):
    server = SlowServer(inf, answers_until, can_fail_over_at)
    with pytest.raises(TimeoutError):
        server.wait.run(server.greet, 2)
    assert server.now == ends_at
    assert server.wait.is_only_busy == (ends_at == server.wait.deadline)


def test_answer_from_before_a_short_wait_does_not_show_that_the_server_is_only_busy():
    server = SlowServer(inf, answers_until=-0.1)
    server.wait.deadline = 1
    with pytest.raises(TimeoutError):
        server.wait.run(server.greet, 1)
    assert not server.wait.is_only_busy
