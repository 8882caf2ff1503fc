"""Old names, as used by applications written for the first release. Type-checked, never run."""

from typing import Any, assert_type

from discovery.registration import Registration, Service
from discovery.ring import BROADCAST, RingFinger
from discovery.template import Fields
from discovery.waiting import Event
from discovery.waiting import Kind as TupleKind
from election.keeper import Keeper, keep
from politics.term import Term as WorkTerm
from politics.token_worker import TokenWorker as SameWorker

import discovery
from discovery import Event as OldTupleEvent
from discovery import Loan, Proxy, Registry, ServiceNotFound, ServiceURL, Template, find
from discovery.beacon import Beacon, Sighting, understand
from discovery.remote import connect
from election import BadAddress, Candidate, Kind, Note, Record, State, Term, View
from election.candidate import ask_to_resign
from election.register import open_register
from election.testing import FakeClock
from politics import BadAddress as AlsoBadAddress
from politics import TokenWorker
from politics.metrics import Metrics, serve
from politics.peers import Peer


def lead(term: Term, kind: Kind, view: View) -> Note | None:
    assert_type(term.fence, int)
    assert_type(kind is Kind.ELECTED, bool)
    assert_type(view.record, Record | None)
    return {"state": State.HELD}


try:
    register = open_register("memory://")
except (BadAddress, AlsoBadAddress):
    raise
Candidate(register, "billing", keep=keep)
keeper = Keeper(FakeClock())
Candidate(register, "billing", keep=lambda _register, term: keeper.keep(term))
assert_type(ask_to_resign(register, "billing"), Record | None)


class Mailer(SameWorker):
    def perform(self, term: WorkTerm) -> None:
        assert_type(self.peers(), tuple[Peer, ...])


worker: TokenWorker = Mailer(group="mailer", sticky=True)

with Registry() as registry:
    assert_type(registry.lookup("distributed://shop/Stock", 5), Any)
    assert_type(registry.find("Stock", 5.0), Any)
    with registry.borrow("Stock", 5.0, None) as stock:
        assert_type(stock, Any)
    loan: Loan = registry.borrow("Stock")
    print(loan.remaining())
try:
    service: Service = Registration(object(), finger=RingFinger([BROADCAST])).tuple
    assert_type(find("Logger"), Any)
except ServiceNotFound:
    Beacon().doubt("ring-1")


def on_event(event: Event, template: Template, url: ServiceURL) -> discovery.Entry | None:
    same: OldTupleEvent = event
    assert_type(same.missed, int)
    assert_type(template.matches(url), bool)
    assert_type(understand("ring-1", b""), Sighting | None)
    assert_type(connect("remote://127.0.0.1:1/a"), Proxy)
    return None


fields: Fields = ("job", None)
kind: TupleKind = "take"
with serve(Metrics("mailer", FakeClock().now), 9469, lambda: worker.running) as port:
    assert_type(port, int)
