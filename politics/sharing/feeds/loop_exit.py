"""Why a `for` loop is left early: because of an error, or by `break` or `return`.

Python closes the generator of a loop in both cases, and does not tell it why. But the error refers to the place in the
loop where it was raised, and the collector of garbage knows what refers to what.
"""

from __future__ import annotations

import dis
import gc
import sys
import traceback
from types import FrameType, TracebackType

from politics.sharing.feeds.attempts import told

AGAIN = dis.opmap["RERAISE"]
YIELD = dis.opmap["YIELD_VALUE"]


def unowned() -> list[int]:
    """Return how many references to `KeyboardInterrupt` and `SystemExit` no object has. Call this when the loop begins.

    Python 3.11 has one more while such an error is on its way. Later versions tell the error itself.
    """
    if sys.version_info >= (3, 12):
        return []
    return [
        sys.getrefcount(kind)
        - sum(each is kind for owner in gc.get_referrers(kind) for each in gc.get_referents(owner))
        for kind in (KeyboardInterrupt, SystemExit)
    ]


def error_in(frame: FrameType | None, before: list[int]) -> str:
    """Return the error that just ends a loop in this frame, in a line; empty if none does, or Ctrl-C or `sys.exit`.

    Args:
        frame: where the loop is.
        before: what `unowned` returned when it began.
    """
    while frame:
        code, at = frame.f_code.co_code, frame.f_lasti
        trace = next(
            (
                each
                for each in gc.get_referrers(frame)
                if type(each) is TracebackType and each.tb_frame is frame and (each.tb_lasti == at or code[at] == AGAIN)
            ),
            None,
        )
        if trace is None:
            return ""
        error = next((each for each in gc.get_referrers(trace) if isinstance(each, BaseException)), None)
        if isinstance(error, GeneratorExit) or (error is None and code[trace.tb_lasti] == YIELD):
            frame = frame.f_back  # the loop is in a generator, which is closed, too
            continue
        if error is None:  # in Python 3.11
            if any(now > then for now, then in zip(unowned(), before, strict=True)):
                return ""
            place = traceback.extract_tb(trace)[-1]
            return f"{place.line or 'an error'} (line {place.lineno} of {place.filename})"
        return told(error) if isinstance(error, Exception) else ""
    return ""
