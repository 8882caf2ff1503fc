"""Helpers for the tests of feeds."""


def done_one_by_one(work):
    """Yield each item of `items(…)`, and mark it as done when the next is requested."""
    for item in work:
        yield item
        work.done()


def drained(work):
    """Mark each item of `items(…)` as done, and return them all."""
    return list(done_one_by_one(work))
