"""Tests whether a provider is alive, by calling a method that does not exist."""

from discovery.errors import ConnectionLost, NoSuchObject
from discovery.loggers import guarded_logger
from discovery.registry.offer import Offer, remote_address
from discovery.remote.address import Address
from discovery.remote.client import Client

log = guarded_logger("discovery")


def responds(client: Client, address: Address, seconds: float, *, needs_object: bool = False) -> bool:
    """Return whether the server at `address` responds in time. With `needs_object`, it must also serve that object."""
    try:
        client.call(address, "-", within=seconds)
    except ConnectionLost:
        return False
    except NoSuchObject:
        return not needs_object
    except Exception as exc:  # noqa: BLE001 - any other error proves liveness
        log.debug("%s is alive: %s", address.place, exc)
    return True


def is_alive(client: Client, offer: Offer, seconds: float) -> bool:
    """Return whether the registry that made an offer is alive. A new one at the same address does not count."""
    lender = remote_address(offer.lender)
    return lender is None or responds(client, lender, seconds, needs_object=True)
