"""Lead in a program of your own: in a coroutine, or with anything that has a start and a stop.

All of this is built from a `Standing`: one thread that campaigns, calls a function with each term, and hands over when
that has returned. None of it has slots or ticks, so none of it uses a `TokenWorker`.
"""

from politics.leading.async_lead import AsyncTerm, lead, work_while_leading
from politics.leading.leader_loop import Options, Standing
from politics.leading.while_leading import WhileLeading, run_while_leading

__all__ = ["AsyncTerm", "Options", "Standing", "WhileLeading", "lead", "run_while_leading", "work_while_leading"]
