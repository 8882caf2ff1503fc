"""The options that select a service registry, shared by `services`, `lookup`, `call`, `borrow` and `register`."""

import contextlib
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated

import typer

from discovery import Registry
from discovery.errors import ServiceNotFound
from discovery.registry.protection import Protection
from discovery.registry.url import ServiceQuery
from discovery.remote import TLS, Client
from discovery.rings import RingFinger
from politics.cli.common import ServersOption, fail, print_error
from politics.cli.options.readonly import existing_register
from politics.settings import interfaces

RING_TIMEOUT_SECONDS = 2.0

UrlArgument = Annotated[
    str,
    typer.Argument(metavar="URL", help="distributed://app/Service, or just the name. ?KEY=VALUE filters by metadata."),
]


@dataclass(frozen=True)
class RegistryOptions:
    """Where services are announced: over mDNS, in a store or in a ring."""

    store: Annotated[
        str | None, typer.Option(metavar="URL", help="Use this store instead of mDNS, like Registry(store=...).")
    ] = None
    servers: ServersOption = None
    ring: Annotated[str | None, typer.Option(metavar="HOST:PORT", help="Use this ring instead of mDNS.")] = None
    secret: Annotated[
        str,
        typer.Option(envvar="POLITICS_SECRET", help="The secret that signs announcements. Unsigned ones are ignored."),
    ] = ""
    interface: Annotated[
        list[str] | None,
        typer.Option(
            metavar="ADDRESS",
            help="Use this interface (name, network or address). Repeatable. Default: $POLITICS_INTERFACES, or all.",
        ),
    ] = None

    def __post_init__(self) -> None:
        if self.ring is not None and self.uses_store:
            raise typer.BadParameter("--ring cannot be combined with --store or --servers")

    @property
    def uses_store(self) -> bool:
        return bool(self.store or self.servers)

    @property
    def interfaces(self) -> Sequence[str] | None:
        return self.interface or interfaces()


@contextlib.contextmanager
def open_registry(options: RegistryOptions, timeout: float | None = None, tls: TLS | None = None) -> Iterator[Registry]:
    """Open a registry for lookups, first checking that the given store or ring is reachable.

    Raises:
        RingNotFound: the ring did not respond in time.
        StoreUnavailable: the store is unreachable.
    """
    ring = options.ring
    secret = options.secret
    if ring is not None:
        ring_key = Protection(shared_key=None, secret="", access=None, tls=tls).ring_key
        with Client(tls=tls, shared_key=ring_key) as client:
            RingFinger([ring], client=client).lookup_ring_any(RING_TIMEOUT_SECONDS)
    with contextlib.ExitStack() as stack:
        store = stack.enter_context(existing_register(options.store, options.servers)) if options.uses_store else None
        if store:
            store.identity()  # raises now if the store is unreachable
        registry = Registry(
            store=store, ring=ring, secret=secret, interfaces=options.interfaces, timeout=timeout, tls=tls
        )
        stack.callback(registry.close)
        yield registry  # it starts on first use, so calling a borrowed address needs no discovery


@contextlib.contextmanager
def suggesting_store(registry: Registry, options: RegistryOptions, url: str) -> Iterator[None]:
    """If the block finds no such service over mDNS while `$POLITICS_STORE` is set, suggest `--store` and exit."""
    try:
        yield
    except ServiceNotFound as exc:
        if options.uses_store or options.ring or not os.environ.get("POLITICS_STORE"):
            raise
        query = ServiceQuery.parse(url)
        if any(query.app in (None, provider.service.app) for provider in registry.providers(query.service)):
            raise  # it is announced over mDNS, and the error says why it cannot be used
        print_error(exc)
        fail('Only mDNS was searched. For services that use Registry(store=...), add --store "$POLITICS_STORE"')
