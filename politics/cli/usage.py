"""The text of --help, plain and 80 columns wide, and a hint if the command line lacks `--`."""

import inspect
import re
import shlex
import shutil
from typing import Any

from typer.core import TyperCommand, TyperGroup

DASHES = "-- "
"""The beginning of an argument's metavar. It means that the argument takes all words after `--`."""
LAST = ("Exit status:", "Environment:", "Example: ", "Start with: ")
"""Beginnings of paragraphs. These paragraphs follow the options, as in a man page."""
NEGATIVE = r"-((0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?|Infinity)"
"""A number in JSON that looks like an option."""


WHOLE = "\N{NON-BREAKING HYPHEN}"
"""Stands for a hyphen at which no line may end, since it may be that of an option."""


class Wrapped:
    """The help of a command, for terminals of any width."""

    help: str | None
    epilog: str | None

    def get_help(self, ctx: Any) -> str:
        ctx.terminal_width = max(min(shutil.get_terminal_size().columns, 80) - 2, 20)
        text: str = super().get_help(ctx)  # type: ignore[misc]
        return text.replace(WHOLE, "-")

    def format_help_text(self, ctx: Any, formatter: Any) -> None:
        if self.help:
            formatter.write_paragraph()
            with formatter.indentation():
                formatter.write_text(self.help.replace("-", WHOLE))

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        if self.epilog:
            formatter.write_paragraph()
            formatter.write_text(self.epilog.replace("-", WHOLE))


class Command(Wrapped, TyperCommand):
    """A command whose help names arguments and options as they are typed."""

    def collect_usage_pieces(self, ctx: Any) -> list[str]:
        return ["[OPTIONS]", *(usage(param) for param in self.get_params(ctx) if is_argument(param))]

    def format_options(self, ctx: Any, formatter: Any) -> None:
        write_options(self.get_params(ctx), formatter)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        arguments = [param for param in self.get_params(ctx) if is_argument(param)]
        if not any(str(param.metavar).startswith(DASHES) for param in arguments):
            try:
                return super().parse_args(ctx, args)
            except Exception as exc:
                if "unexpected extra argument" in str(exc):  # as of `politics next 0 3 * * *`
                    exc.message += ". Put quotes around an argument with blanks or a *."  # type: ignore[attr-defined]
                raise
        dashes = "--" in args
        end = args.index("--") if dashes else len(args)
        before, words = args[:end], args[end + 1 :]
        try:
            # NAME is missing if it would be taken from COMMAND.
            if words and is_command(words) and not self._has(ctx, before, arguments[0]):
                args = before
            return super().parse_args(ctx, [*args])
        except Exception as exc:
            if hasattr(exc, "option_name") and not dashes:
                exc.message = f"{exc.message.rstrip('.')}. If this is an option of COMMAND, write -- before COMMAND."  # type: ignore[attr-defined]
            elif getattr(exc, "param", None) in arguments and not exc.message:  # type: ignore[attr-defined]
                one = before if len(before) == 1 else []  # the last of several may belong to an option
                name, command = arguments[0].metavar, shlex.join(words or one) or "COMMAND"
                if "://" in command and not words:  # the URL of a service, which no command begins with
                    name, command = command, "COMMAND"
                exc.message = f"Write both, with -- between them: {ctx.command_path} {name} -- {command}"  # type: ignore[attr-defined]
            raise

    def _has(self, ctx: Any, words: list[str], argument: Any) -> bool:
        """Return whether these words have a value for an argument. Raises the same as `parse_args`."""
        values, _, _ = self.make_parser(ctx).parse_args([*words])
        return isinstance(values[argument.name], str)


def is_command(words: list[str]) -> bool:
    """Return whether these words after -- are a whole command, and not a name with a command after it.

    A name belongs before --, and has always been accepted after it, too.
    """
    return len(words) < 2 or shutil.which(words[0]) is not None or shutil.which(words[1]) is None


class Checkable(Command):
    """A command with `--check`. With that, wrong usage is UNKNOWN (3) for Nagios, to which the usual 2 is CRITICAL."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        checks = "--check" in args
        try:
            return super().parse_args(ctx, args)
        except Exception as exc:
            if not checks or not hasattr(exc, "format_message"):  # --help ends with an exception, too
                raise
            from politics.cli.check import end
            from politics.ops.overview.health_check import Status

            end(Status.UNKNOWN, exc.format_message())


class NumbersAreArguments(Command):
    """A command that takes `-3` for an argument, and not for an option."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Put a blank before each negative number, so that its sign does not make it an option. JSON ignores blanks."""
        return super().parse_args(ctx, [f" {word}" if re.fullmatch(NEGATIVE, word) else word for word in args])


class Group(Wrapped, TyperGroup):
    """A group of commands that are listed with their whole first sentences."""

    def format_options(self, ctx: Any, formatter: Any) -> None:
        write_options(self.get_params(ctx), formatter)
        commands = [(name, (command.help or "").partition("\n\n")[0]) for name, command in self.commands.items()]
        write_list("Commands", commands, formatter)


def write_options(params: list[Any], formatter: Any) -> None:
    """Write two lists: the arguments, and the options."""
    for title, wanted in (("Arguments", True), ("Options", False)):
        rows = [(label(param), explanation(param)) for param in params if is_argument(param) is wanted]
        if rows:
            write_list(title, rows, formatter)
    if any(param.metavar == "DURATION" for param in params):
        formatter.write_paragraph()
        formatter.write_text("A DURATION is 90, 90s, 5m, 12h or 1d. A bare number means seconds.")


def write_list(title: str, rows: list[tuple[str, str]], formatter: Any) -> None:
    """Write names with what they mean, beside them, or below them if the terminal is narrow."""
    with formatter.section(title):
        whole = [(name.replace("-", WHOLE), text.replace("-", WHOLE)) for name, text in rows]
        formatter.write_dl(whole, col_max=30 if formatter.width > 60 else 10)


def is_argument(param: Any) -> bool:
    """Return whether it is an argument and not an option."""
    return bool(param.param_type_name == "argument")


def usage(argument: Any) -> str:
    """Return an argument as the line "Usage" has it: `NAME`, `-- COMMAND...` or `[GROUP...]`."""
    text = f"{argument.metavar}{'...' if argument.nargs == -1 else ''}"
    return text if argument.required else f"[{text}]"


def label(param: Any) -> str:
    """Return the name of an argument, or an option as it is typed."""
    if is_argument(param):
        return str(param.metavar).removeprefix(DASHES)
    names = ", ".join([*sorted(param.opts, key=len), *param.secondary_opts])
    return names if param.is_flag else f"{names} {param.metavar or param.name.upper()}"


def explanation(param: Any) -> str:
    """Return the help of a parameter, with its default and the variable that may hold its value."""
    told, default = getattr(param, "show_default", False), getattr(param.default, "value", param.default)
    if isinstance(told, str):
        default = told
    elif not told or default is None or getattr(param, "is_flag", False):
        default = ""
    elif isinstance(default, float):
        default = f"{default:g}"
    shown = f" [default: {default}]" if default != "" else ""
    return f"{param.help}{shown}{f' [${param.envvar}]' if param.envvar else ''}"


def texts_of(docstring: str) -> dict[str, Any]:
    """Return a docstring as the `help` of a command, and as its `epilog`: the paragraphs that begin as `LAST` says.

    Each paragraph is one line, to be wrapped to the terminal. An example, and a list that is indented, are not wrapped.
    """
    texts: dict[str, list[str]] = {"help": [], "epilog": []}
    for paragraph in inspect.cleandoc(docstring).split("\n\n"):
        if paragraph.startswith("Example: "):
            text = "\b\n" + " ".join(paragraph.split()).replace(": ", ":\n  ", 1)
        else:
            text = f"\b\n{paragraph}" if "\n  " in paragraph else " ".join(paragraph.split())
        texts["epilog" if paragraph.startswith(LAST) else "help"].append(text)
    return {name: "\n\n".join(found) for name, found in texts.items()}
