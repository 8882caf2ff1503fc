"""Detects whether a `for` loop exited early because of an exception, or through `break` or `return`.

Python closes the loop's generator in both cases without saying why. But an exception in flight has a traceback that
references the loop's frame, and the garbage collector can find it.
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
    """Count the references to `KeyboardInterrupt` and `SystemExit` that no object holds. Call it when the loop starts.

    On Python 3.11 the count is one higher while such an exception propagates. Later versions expose the exception.
    """
    if sys.version_info >= (3, 12):
        return []
    return [
        sys.getrefcount(kind)
        - sum(each is kind for owner in gc.get_referrers(kind) for each in gc.get_referents(owner))
        for kind in (KeyboardInterrupt, SystemExit)
    ]


def error_in(frame: FrameType | None, before: list[int]) -> str:
    """Describe the exception that is ending the loop. Return "" if there is none, or for Ctrl-C and `sys.exit`.

    Args:
        frame: the frame that contains the loop.
        before: the result of `unowned` when the loop started.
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
            frame = frame.f_back  # the loop is in a generator, that is itself being closed
            continue
        if error is None:  # in Python 3.11
            if any(now > then for now, then in zip(unowned(), before, strict=True)):
                return ""
            place = traceback.extract_tb(trace)[-1]
            return f"{place.line or 'an error'} (line {place.lineno} of {place.filename})"
        return told(error) if isinstance(error, Exception) else ""
    return ""
