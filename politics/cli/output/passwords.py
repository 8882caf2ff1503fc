"""Keeps a store's password on the command line out of messages, and out of what an error tracker reports."""

import os
import shlex
from typing import Any

import typer

from politics.runtime.command_line import remove_arguments
lazy from election.stores.adapters import ADAPTERS
lazy from election.stores.plugins import installed_plugins
lazy from election.stores.urls.parsing import trim_url
lazy from election.stores.urls.passwords import redacted
lazy from election.stores.urls.plugin_urls import shown_url
lazy from election.stores.urls.schemes import split_scheme
lazy from election.stores.urls.secret_url import hide_password
lazy from politics.cli.common import lacks_store

_STORE_OPTIONS = {"--store": "POLITICS_STORE", "--database": "POLITICS_JOBS", "--jobs": "POLITICS_JOBS"}
"""Each option that takes a store's URL, and the environment variable that can hold it instead."""
_PASSED_ON = ("-- COMMAND", "ARG")
"""The metavars of arguments that are meant for another program."""
_SERVICE_OPTION = "--url"
"""A registered service may be a database. `Registry.register` refuses its password, with advice of its own."""
_WORDS_KEY = "politics.words"


def take_command_line(ctx: Any, words: list[str]) -> None:
    """Hide the passwords in `words`, which the parser is about to read, and remove our arguments from `sys.argv`."""
    remove_arguments()
    words[:] = [hide_password(word) if "://" in word else word for word in words]
    ctx.meta[_WORDS_KEY] = words.copy()


def protect_parameters(ctx: Any) -> None:
    """Hide the passwords in a command's parsed parameters.

    Raises:
        typer.BadParameter: a store URL with a password is in the place of a name, which we would print and store.
            Without a password, it may be a lock's name, so it is refused only if the command has no store.
    """
    store_options = [param.opts[0] for param in ctx.command.params if param.opts[0] in _STORE_OPTIONS]
    advice = f". Write {store_options[0]} before the URL" if store_options else ""
    has_no_store = "--store" in store_options and lacks_store(ctx.params.get("store"), ctx.params.get("servers"))
    for param in ctx.command.params:
        flag = param.opts[0]
        value = ctx.params.get(param.name)
        words = value if isinstance(value, list | tuple) else [value]
        urls = [word for word in words if isinstance(word, str) and "://" in word]
        if flag in _STORE_OPTIONS:
            ctx.params[param.name] = hide_password(_unmasked(value, _STORE_OPTIONS[flag]))
        elif param.metavar in _PASSED_ON or flag == _SERVICE_OPTION:
            continue
        elif any(redacted(url) != url and _is_store(url) for url in urls):
            name = flag if flag.startswith("-") else param.metavar
            raise typer.BadParameter(f"{name} must not be a store's URL with a password{advice}", ctx)
        elif has_no_store and param.metavar in ("GROUP", "NAME") and any(map(_is_store, urls)):
            raise typer.BadParameter(f"{param.metavar} is a store's URL{advice}", ctx)


def _unmasked(url: object, variable: str) -> object:
    """Return the environment variable's URL if `url` is its masked form, as in a command that we have suggested."""
    if not isinstance(url, str) or "***" not in url:
        return url
    full_url = trim_url(os.environ.get(variable, ""))
    return full_url if shown_url(full_url) == url else url


def _is_store(url: str) -> bool:
    return split_scheme(url)[0] in [*ADAPTERS, *(plugin.name for plugin in installed_plugins())]


def usage_message(ctx: Any, error: Any) -> str:
    """Return the text of a usage error, with `***` for the secrets in the arguments that it quotes."""
    message: str = error.format_message()
    for word in sorted(ctx.meta.get(_WORDS_KEY, ()), key=len, reverse=True):
        value = str(word.partition("=")[2] if word.startswith("--") else word)
        shown = str(shown_url(value))
        for spell in (repr, shlex.quote, str):
            message = message.replace(spell(value), spell(shown))
    return message
