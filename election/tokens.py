"""How a fencing token relates to the wall clock. Pure.

A new token is at least the wall clock in milliseconds. Under `politics.testing` that clock is years ahead, so a guard
that saw a test's token would reject every real leader. A simulated token therefore lags behind its clock.
"""

SIMULATED_LAG_MS = 10**12
"""About 32 years."""
MAX_SIMULATED_TOKEN = 17 * 10**11
"""A time in 2023, and so below every real token, however far a test advances its clock."""
_DAY_MS = 86_400_000


def simulated_token(wall_ms: int) -> int:
    """Return the lower bound of a new token at a simulated time."""
    return min(wall_ms - SIMULATED_LAG_MS, MAX_SIMULATED_TOKEN)


def elected_ms(fence: int, written_ms: float) -> int:
    """Return about when the term with this token began, given the time of one of its writes. 0 stays 0."""
    is_simulated = fence > 0 and written_ms - fence > SIMULATED_LAG_MS - _DAY_MS
    return fence + SIMULATED_LAG_MS if is_simulated else fence
