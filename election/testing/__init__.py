"""Test doubles for code built on `election`: a fake clock, a faulty store, a safety verifier and scenarios.

    clock = FakeClock()
    renewer = LeaseRenewer(clock)
    store = FaultyStore(clock)
    link = store.link()
    term = Candidate(link, "billing", clock=clock, renew_with=lambda _register, term: renewer.add(term)).attempt()
    store.restart()

The doubles never sleep, and are deterministic; pass `Candidate(rng=)` to also control retry jitter.

`RegisterContract` tests a custom store on its real server.
"""

# Start reading at `fakes.py`. The jumping clock is modelled on trio's, and the verifier on hashicorp/raft's.

from election.testing.contract import RegisterContract
from election.testing.fakes import FakeClock, Fault, FaultyRegister, FaultyStore
from election.testing.scenario import Scenario, ScenarioFailed
from election.testing.verifier import Claim, Verifier

__all__ = [
    "Claim",
    "FakeClock",
    "Fault",
    "FaultyRegister",
    "FaultyStore",
    "RegisterContract",
    "Scenario",
    "ScenarioFailed",
    "Verifier",
]
