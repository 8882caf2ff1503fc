"""A manually advanced clock."""


class ManualClock:
    """A `now` function for tuple spaces under test."""

    def __init__(self) -> None:
        self.seconds = 1000.0

    def __call__(self) -> float:
        return self.seconds

    def advance(self, seconds: float) -> None:
        self.seconds += seconds
