"""Builds every `politics` command that a message suggests. Pure."""

import shlex


def suggest(command: str, name: str = "", *options: str, where: str) -> str:
    """Return a command that can be pasted into a shell.

    Args:
        command: the subcommand, such as `feeds retry`.
        name: its argument, such as a group, if it has one.
        options: its other options, as separate words.
        where: the options that select the store or the job database, such as ` --store URL` with its leading space.
            `store_options_of` returns them. Without them, the command acts on whichever store the reader's shell names.
    """
    if name.startswith("-"):  # it would be parsed as an option
        return f"{shlex.join(['politics', *command.split(), *options])}{where} -- {shlex.quote(name)}"
    return shlex.join(["politics", *command.split(), *filter(None, [name]), *options]) + where
