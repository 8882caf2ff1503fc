"""`politics feeds`: show the items of a feed whose work has failed, and have them dealt again."""

import json
import secrets
from typing import Annotated

import typer

from election import ask_to_resign
from election.cell import write_orders
from election.record import State, check_name
from politics.cli import SETTINGS
from politics.cli.common import ServersOption, StoreOption, aligned, complain, out, register_of, styled
from politics.cli.readonly import existing_register
from politics.cli.usage import Command, Group, texts_of
from politics.sharing.feeds.attempts import AttemptState
from politics.sharing.feeds.failure_store import FailureStore
from politics.sharing.feeds.state import RETRY_REQUEST_KEY

FeedArgument = Annotated[str, typer.Argument(metavar="FEED", help="The name of the feed.")]

feeds = typer.Typer(name="feeds", cls=Group, add_completion=False, no_args_is_help=True, **SETTINGS)


@feeds.callback()
def _feeds() -> None:
    """See the items of a feed whose work has failed, and have them dealt again."""


def list_(
    feed: FeedArgument,
    store: StoreOption = None,
    servers: ServersOption = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
) -> None:
    """List the items of FEED whose work has failed.

    An item is `tried` again after a pause. If it fails too often it is set `aside`, and the feed goes on without it.
    `again` means that it was set aside, and is dealt again.

    `politics status FEED` shows how far the feed is.

    Example: politics feeds list letters
    """
    with existing_register(store, servers) as register:
        found = sorted(FailureStore(register, check_name(feed)).read(), key=lambda trial: trial.number)
        is_known = found or register.shard(feed).read(feed)
    if as_json:
        keys = ("item", "state", "attempts", "who", "error", "at")
        out.print(json.dumps([{key: trial.note()[key] for key in keys} for trial in found]))
        return
    header = ("item", "state", "attempts", "worker", "error")
    rows = [(str(each.number), str(each.state), str(each.attempts), each.who or "-", each.error) for each in found]
    none = "no item has failed" if is_known else f"the store does not know {feed!r}. Are its name and the store right?"
    for line in aligned([header, *rows]) if rows else [styled(none)]:
        out.print(line)


def retry(feed: FeedArgument, store: StoreOption = None, servers: ServersOption = None) -> None:
    """Deal the items of FEED again that are set aside.

    Correct your program first, and start it again: the process that feeds reads these items once more. So it must still
    find them in its source.

    Exit status:
      0    they are dealt again as soon as a process feeds
      1    nothing is set aside, or the store does not answer
      2    wrong usage

    Example: politics feeds retry letters
    """
    with register_of(store, servers) as register:
        count = sum(trial.state is AttemptState.ASIDE for trial in FailureStore(register, check_name(feed)).read())
        number = secrets.token_hex(4)
        record = (
            write_orders(register, feed, lambda record: {**record.orders, RETRY_REQUEST_KEY: number}) if count else None
        )
        if record is None:
            complain(f"nothing of {feed!r} is set aside in this store")
            raise typer.Exit(1)
        if record.state is State.HELD:
            ask_to_resign(register, feed)  # the next feeder begins with what is set aside
    fed = "" if record.state is State.HELD else ", as soon as a program feeds it"
    out.print(f"{feed}: items that are dealt again{fed}: {count}")


for _name, _function in (("list", list_), ("retry", retry)):
    feeds.command(_name, cls=Command, **texts_of(_function.__doc__ or ""))(_function)
