"""The options that several commands share, and the code that interprets them.

Single options are in this file, and each family has a module. The store options are in `politics/cli/common.py`.
"""

import dataclasses
import functools
import inspect
from collections.abc import Callable
from typing import Annotated, Any

import typer

from politics.cli.options.durations import DURATION, duration

CommandArgument = Annotated[list[str], typer.Argument(metavar="-- COMMAND", help="The command to run.")]
JsonOption = Annotated[bool, typer.Option("--json", help="Print JSON.")]
LogJsonOption = Annotated[bool, typer.Option("--log-json", help="Log one JSON object per line.")]
TtlOption = Annotated[
    float, typer.Option(help="The lease TTL. Must match on all hosts.", metavar=DURATION, parser=duration())
]
WatchOption = Annotated[bool, typer.Option("--watch", help="Refresh every second until Ctrl-C.")]


def with_option_groups(command: Callable[..., None]) -> Callable[..., None]:
    """Replace each keyword-only parameter, whose type must be a dataclass, with one option per field."""
    parameters = inspect.signature(command).parameters.values()
    groups = {item.name: item.annotation for item in parameters if item.kind is item.KEYWORD_ONLY}

    @functools.wraps(command)
    def call(**values: Any) -> None:
        for name, group in groups.items():
            values[name] = group(**{field.name: values.pop(field.name) for field in dataclasses.fields(group)})
        command(**values)

    own = [item for item in parameters if item.name not in groups]
    options = [item for group in groups.values() for item in inspect.signature(group).parameters.values()]
    # typer builds the options from `inspect.signature`, which returns this. `vars` only avoids a type error.
    vars(call)["__signature__"] = inspect.Signature([*own, *options])
    return call
