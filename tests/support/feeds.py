"""Helpers for the tests of feeds."""


def drained(work):
    """Mark each item of `items(…)` as done, and return them all."""
    found = []
    for item in work:
        with work:
            found.append(item)
    return found
