"""Waits for a provider's subnet. At boot, DHCP or a VPN may bring it up after the provider has started."""

import threading
from collections.abc import Sequence

from discovery.interfaces import missing_subnets
from discovery.loggers import guarded_logger
from election.clock import uptime

SUBNET_TIMEOUT_SECONDS = 120.0
"""As long as systemd waits for a network. After that, the subnet is more likely to be misspelt."""
POLL_SECONDS = 0.2
log = guarded_logger("discovery")


def wait_for_subnets(chosen: Sequence[str], closed: threading.Event, *, needs_all: bool) -> None:
    """Return when this host has an address in the chosen subnets, when `closed` is set, or after the timeout.

    Args:
        chosen: interface selectors. Only those that name a subnet, such as `192.0.2.0/24`, are waited for.
        closed: ends the wait.
        needs_all: if False, any one usable selector is enough.
    """

    def awaited() -> list[str]:
        missing = missing_subnets(chosen)
        if needs_all or len(missing) == len(chosen):
            return missing
        return []

    missing = awaited()
    if not missing:
        return
    log.warning(
        "this host has no address in %s yet; waiting up to %.0f s for one", ", ".join(missing), SUBNET_TIMEOUT_SECONDS
    )
    deadline = uptime() + SUBNET_TIMEOUT_SECONDS
    while awaited() and uptime() < deadline:
        if closed.wait(POLL_SECONDS):
            return
