"""`politics services`, `lookup`, `call` and `borrow`: the registry on the command line."""

import contextlib
import json
import signal
import threading
from collections.abc import Iterator
from datetime import date, time
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID

import typer

from discovery import Registry
from discovery.errors import LoanLost, ServiceOnLoan
from discovery.registry import Watch
from discovery.remote import Client, Proxy, RemoteStream, Unknown, address_of
from discovery.rings import RingFinger
from discovery.signals import SignalQueue
from politics.cli.common import ServersOption, complain, out, say
from politics.cli.dnssd import list_type
from politics.cli.durations import DURATION, duration
from politics.cli.leased_command import LEASE_LOST, collected, need_a_guard, run_while, telling_a_service_manager
from politics.cli.lock import NOT_ACQUIRED
from politics.cli.readonly import existing_register
from politics.ops.overview.services import describe_service
from politics.settings import interfaces

LISTEN = 1.0
"""Seconds in which every service on the network is heard."""

RingOption = Annotated[
    str | None,
    typer.Option("--ring", metavar="HOST:PORT", help="Ask this ring instead of multicast.", show_default=False),
]
StoreOption = Annotated[
    str | None,
    typer.Option(
        "--store",
        metavar="URL",
        help="Look in this store, where services are announced with Registry(store=...), instead of multicast.",
        show_default=False,
    ),
]
SecretOption = Annotated[
    str,
    typer.Option(
        "--secret",
        envvar="POLITICS_SECRET",
        help="Ignore announcements that are not signed with it.",
        show_default=False,
    ),
]
InterfaceOption = Annotated[
    list[str] | None,
    typer.Option(
        "--interface",
        metavar="ADDRESS",
        help="An interface to use, by name, network or address. Repeat it for several. Default: $POLITICS_INTERFACES.",
        show_default=False,
    ),
]
TimeoutOption = Annotated[
    float, typer.Option("--timeout", metavar=DURATION, help="How long to look for the service.", parser=duration())
]
UrlArgument = Annotated[str, typer.Argument(metavar="URL", help="distributed://app/Service, or only its name.")]


def services(
    watch: Annotated[bool, typer.Option("--watch", help="Print changes until Ctrl-C.")] = False,
    as_json: Annotated[
        bool, typer.Option("--json", help="Print one JSON array; with --watch one object per line.")
    ] = False,
    store: StoreOption = None,
    servers: ServersOption = None,
    ring: RingOption = None,
    secret: SecretOption = "",
    interface: InterfaceOption = None,
    service_type: Annotated[
        str | None,
        typer.Option("--type", metavar="TYPE", help="List standard DNS-SD services instead, e.g. _http._tcp."),
    ] = None,
) -> None:
    """List the services on the network.

    For each service: its URL, its address, its description, and whether it is on loan.

    With --type it lists any mDNS service of that type, with its addresses, port and TXT record. These are not signed.
    """
    if service_type is not None:
        if watch or store or servers or ring:
            raise typer.BadParameter("cannot be used with --watch, --store, --servers or --ring", param_hint="--type")
        list_type(service_type, interface or interfaces(), as_json=as_json)
        return
    with opened(store, servers, ring, secret, interface) as registry:
        if watch:
            with SignalQueue(signal.SIGINT, signal.SIGTERM) as signals:
                reporting = (registry.watch(), as_json, signals)
                threading.Thread(target=report, args=reporting, name="report", daemon=True).start()
                number = signals.get()
            raise typer.Exit(128 + number if number else 1)
        threading.Event().wait(LISTEN)
        rows = [describe_service(service, registry.on_loan(service)) for service in registry.services()]
    if as_json:
        out.print(json.dumps(rows))
    else:
        for row in rows:
            url, *rest = cells(row)
            out.print(url)
            say(f"  {'  '.join(rest)}", 4)
        if not rows:
            out.print("no services")
            if not (store or servers or ring):
                complain(
                    "asked by multicast alone: --store finds those of Registry(store=...), "
                    "and `politics doctor` says whether multicast reaches other machines"
                )


def lookup(
    url: UrlArgument,
    timeout: TimeoutOption = LISTEN,
    store: StoreOption = None,
    servers: ServersOption = None,
    ring: RingOption = None,
    secret: SecretOption = "",
    interface: InterfaceOption = None,
) -> None:
    """Print the address of a service.

    Exit status 1 means that it was not found, or that it is on loan.
    """
    with opened(store, servers, ring, secret, interface) as registry:
        found = find(registry, url, timeout)
    out.print(str(address_of(found)) if isinstance(found, Proxy) else found)


def call(
    url: UrlArgument,
    method: Annotated[str, typer.Argument(metavar="METHOD", help="A public method of the service.")],
    arguments: Annotated[
        list[str] | None,
        typer.Argument(metavar="ARG", help="An argument: JSON, or a text that does not begin as JSON."),
    ] = None,
    timeout: TimeoutOption = LISTEN,
    within: Annotated[
        float | None,
        typer.Option(
            "--within",
            metavar=DURATION,
            help="How long the call may take.",
            parser=duration(0.001),
            show_default="as long as its provider is there",
        ),
    ] = None,
    store: StoreOption = None,
    servers: ServersOption = None,
    ring: RingOption = None,
    secret: SecretOption = "",
    interface: InterfaceOption = None,
) -> None:
    """Call a method of a service and print its answer.

    The answer is printed as JSON where that is possible; of a generator, each value on a line.

    Example: politics call distributed://shop/Stock count '"apples"' 3
    """
    values = [parsed(each) for each in arguments or []]
    with opened(store, servers, ring, secret, interface, within) as registry:
        found = find(registry, url, timeout)
        if not isinstance(found, Proxy):
            complain(f"{url} is {found}, which is an address and not an object that can be called")
            raise typer.Exit(1)
        try:
            # `getattr` would also find attributes of the proxy itself, such as `__class__`.
            answer = type(found).__getattr__(found, method)(*values)
            for each in answer if isinstance(answer, RemoteStream) else [answer]:
                out.print(shown(each))
        except Exception as exc:  # whatever the method raises
            complain(f"{type(exc).__name__}: {exc}")
            raise typer.Exit(1) from exc


def borrow(
    url: UrlArgument,
    command: Annotated[list[str], typer.Argument(metavar="-- COMMAND", help="The command to run.")],
    ttl: Annotated[
        float, typer.Option(help="How long the loan lasts without a renewal.", metavar=DURATION, parser=duration(0.1))
    ] = 10.0,
    wait: Annotated[
        float | None,
        typer.Option(
            help="How long to wait for the loan. 0 tries once.",
            metavar=DURATION,
            parser=duration(),
            show_default="as long as it takes",
        ),
    ] = None,
    store: StoreOption = None,
    servers: ServersOption = None,
    ring: RingOption = None,
    secret: SecretOption = "",
    interface: InterfaceOption = None,
) -> None:
    """Run COMMAND while a service is reserved for it.

    COMMAND finds the address of the service in $POLITICS_SERVICE. Nobody else can call the service meanwhile.

    COMMAND never outlives the loan. If the loan is lost, COMMAND and all that it started get SIGTERM, and SIGKILL
    before the loan ends.

    Exit status:
      COMMAND's own, or 128 + n if signal n ended it
      1    there is no such service
      2    wrong usage
      75   COMMAND was not run: the service is on loan
      124  COMMAND was stopped: the loan was lost
      126  COMMAND cannot be run
      127  COMMAND was not found

    Example: politics borrow distributed://lab/Printer --wait 60 -- ./print_all
    """
    need_a_guard(f"use `with registry.borrow({url!r}):` in a Python program")
    with opened(store, servers, ring, secret, interface) as registry, telling_a_service_manager():
        loan, status = registry.borrow(url, ttl=ttl, timeout=wait), LEASE_LOST
        try:
            with contextlib.suppress(LoanLost), loan, SignalQueue(*collected()) as signals:
                status = run_while(loan, ttl, command, {"POLITICS_SERVICE": loan.address}, signals)
        except ServiceOnLoan as exc:
            complain(exc)
            status = NOT_ACQUIRED
    raise typer.Exit(status)


@contextlib.contextmanager
def opened(
    store: str | None,
    servers: list[str] | None,
    ring: str | None,
    secret: str,
    interface: list[str] | None,
    timeout: float | None = None,
) -> Iterator[Registry]:
    """Open a registry until the block ends. If a store or a ring is named, it has to answer.

    Raises:
        RingNotFound: the ring does not answer within two seconds.
        StoreUnavailable: the store does not answer.
    """
    if ring is not None:
        if store or servers:
            raise typer.BadParameter("services are in a store or in a ring: name one of them", param_hint="--ring")
        with Client() as client:
            RingFinger([ring], client=client).lookup_ring_any(2.0)
    with contextlib.ExitStack() as stack:
        register = stack.enter_context(existing_register(store, servers)) if store or servers else None
        if register:
            register.identity()
        place = Registry(
            store=register, ring=ring, secret=secret, interfaces=interface or interfaces(), timeout=timeout
        )
        yield stack.enter_context(place)


def report(watch: Watch, as_json: bool, signals: SignalQueue) -> None:
    """Print each change of a service. When nobody reads the output any more, put a 0 into the queue."""
    with contextlib.suppress(BrokenPipeError):
        for change in watch:
            if change.missed:
                complain(f"({change.missed} changes before the next one were dropped)")
            row = {"change": change.kind, **describe_service(change.service, change.on_loan)}
            if as_json:
                out.print(json.dumps(row))
            else:
                say("  ".join([change.kind, *cells(row)]), 4)
    signals.put(0)


def find(registry: Registry, url: str, timeout: float) -> Any:
    """Find a service by its URL or by its name."""
    return registry.lookup(url, timeout=timeout) if "://" in url else registry.find(url, timeout=timeout)


def parsed(text: str) -> Any:
    """Return an argument as JSON, or as text if it does not begin with a bracket or a quotation mark.

    Raises:
        typer.BadParameter: it begins like that, and is not valid JSON.
    """
    text = text.removeprefix("\N{ZERO WIDTH NO-BREAK SPACE}")  # the byte-order mark of a file, as in "$(cat file)"
    try:
        return json.loads(text, parse_constant=_no_number)
    except ValueError as exc:
        if text.lstrip().startswith(("{", "[", '"')):
            hint = """put a text into quotation marks, as in '"[a]"'"""
            raise typer.BadParameter(f"{text[:60]!r} is no JSON: {exc}: {hint}") from None
        return text


def _no_number(word: str) -> None:
    """Refuse `NaN` and `Infinity`, which Python reads although JSON has no such numbers: they may be names."""
    raise ValueError(f"it has no {word}")


def shown(answer: Any) -> str:
    """Return an answer as JSON: a dataclass as an object with its fields, dates, numbers and ids as text, and any other
    value that JSON lacks as its `repr`.

    Letters are shown as they are, if the output can have them. What a terminal would not show is escaped.
    """

    def encoded(value: Any) -> str:
        plain = out.encoding.startswith("utf")
        return json.dumps(value, ensure_ascii=not plain, default=as_json)

    try:
        text = encoded(answer)
    except TypeError:  # keys that are no text
        text = encoded(repr(answer))
    return "".join(char if char.isprintable() else json.dumps(char)[1:-1] for char in text)


def as_json(value: Any) -> Any:
    """Return something that JSON has, for a value that it lacks."""
    if isinstance(value, Unknown):
        return value.fields
    if isinstance(value, date | time):
        return value.isoformat()
    return str(value) if isinstance(value, Decimal | UUID) else repr(value)


def cells(row: dict[str, Any]) -> list[str]:
    """Return the texts that people see of a service. The description comes last, since it may be long."""
    return [row["url"], row["address"], *filter(None, ["on loan" if row["on_loan"] else "", row["description"]])]
