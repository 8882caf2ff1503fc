"""`politics doctor`: check whether a setup is sound."""

import contextlib
import dataclasses
import json
import os
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Annotated

import typer

from discovery.addresses import local_interfaces
from discovery.beacon import Beacon, Change, Sighting
from discovery.errors import MulticastUnavailable
from discovery.registry.offer import ANNOUNCEMENT_KIND
from election import LeasePolicy, Register
from election.stores import address_of
from politics.cli.common import ServersOption, StoreOption, err, out, register_of, styled, wrapped
from politics.cli.durations import DURATION, duration
from politics.ops.doctor import clocks, findings, network_probe, probe
from politics.ops.doctor.checks import of_store
from politics.ops.doctor.findings import Finding, Level
from politics.ops.doctor.host import of_machine
from politics.ops.doctor.network import of_network
from politics.peers.directory import listening
from politics.peers.peer import Peer
from politics.settings import interfaces

COLOURS = {Level.FINE: "green", Level.ADVICE: "yellow", Level.DANGER: "red"}


def doctor(
    store: StoreOption = None,
    servers: ServersOption = None,
    lease_ttl: Annotated[
        float, typer.Option(help="The lease to check for.", metavar=DURATION, parser=duration())
    ] = 10.0,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON array, an object per finding.")] = False,
) -> None:
    """Check the store, the clocks, the network and the workers.

    It prints a line for each finding, and what to do about it. It takes about five seconds. It changes no lease, but it
    makes an SQLite file or a table that does not exist yet, and writes to memcached to try it out.

    Exit status 1 means that two leaders are possible, or that none is.

    Example: politics doctor --servers 10.0.0.5:11211
    """
    ttl = LeasePolicy(ttl=lease_ttl).ttl
    named = bool(store or servers or os.environ.get("POLITICS_STORE"))
    asking = err.status("asking the store, the network and the workers")
    with (
        asking,
        register_of(store, servers) as register,
        _services() as services,
        _network() as network,
        _network(register) as noting,
    ):
        (heard, trouble), (peers, _) = network(), noting()
        before = probe.looks(register, peers)
        near, known = ({peer.host for peer in each} - {socket.gethostname()} for each in (heard, peers))
        measured = network_probe.network(address_of(register), len(near), len(known - near), services=services.is_set())
        found = [*of_machine(probe.machine()), *of_network(measured)]
        found += of_store(register, named, ttl, peers)
        found += clocks.of_clocks([*clocks.compare(before, probe.looks(register, peers))])
        found += findings.of_records(probe.unreadable(register, peers))
        found += findings.check_peers(peers, probe.identities(register, peers), "" if peers else trouble)
    if as_json:
        out.print(json.dumps([dataclasses.asdict(each) for each in found]))
    else:
        for each in found:
            show(each)
    raise typer.Exit(int(any(each.level is Level.DANGER for each in found)))


@contextlib.contextmanager
def _network(register: Register | None = None) -> Iterator[Callable[[], tuple[list[Peer], str]]]:
    """Listen inside the block, and look into a store. Yields a function that returns the peers, and why none are."""
    with contextlib.ExitStack() as stack:
        try:
            heard = stack.enter_context(listening(register))
        except MulticastUnavailable as exc:
            trouble = str(exc)
            yield lambda: ([], trouble)
        else:
            yield lambda: (heard(), "")


@contextlib.contextmanager
def _services() -> Iterator[threading.Event]:
    """Listen inside the block. Yields an event that is set as soon as a service on another machine is heard."""
    heard, ours = threading.Event(), {"", *(str(each.ip) for each in local_interfaces())}

    def hear(_: Change, sighting: Sighting) -> None:
        if sighting.source.partition("%")[0] not in ours:
            heard.set()

    with contextlib.ExitStack() as stack:
        with contextlib.suppress(MulticastUnavailable):
            beacon = stack.enter_context(Beacon(interfaces()))
            beacon.browse(ANNOUNCEMENT_KIND, hear)
        yield heard


def show(finding: Finding) -> None:
    """Print one line. A terminal gets it wrapped between words, with the text below the text."""
    level = (f"{finding.level:<6}", COLOURS[finding.level])
    text = f"{finding.subject}: {finding.text}" + (f" -> {finding.remedy}" if finding.remedy else "")
    out.print(wrapped(styled(level, f"  {text}"), out, 8))
