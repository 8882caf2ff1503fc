"""What a responder keeps of the packets that it has received, over real multicast on loopback."""

import asyncio
import secrets

import discovery.beacon.responder
from discovery.beacon.format import SIGNAL_TYPE
from discovery.beacon.loop import running_loop
from discovery.beacon.network import MdnsNetwork
from tests.support.waiting import DEADLINE, until

TTL = 1000


def test_packets_and_records_are_kept_only_while_they_recur(monkeypatch):
    name = f"test-{secrets.token_hex(8)}"
    old = b"\x15" + secrets.token_bytes(21)
    new = b"\x15" + secrets.token_bytes(21)
    now = 0
    received = set()
    monkeypatch.setattr(discovery.beacon.responder, "uptime", lambda: now)
    monkeypatch.setattr(discovery.beacon.responder, "SWEEP_SECONDS", 0.05)
    network = MdnsNetwork(["127.0.0.1"], lambda text, source, *, ended: received.add((text, now)))

    def run(coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result(DEADLINE)

    def deliver(text):
        loop.call_soon_threadsafe(network.signal, [(name, text)], TTL)
        until(lambda: (text, now) in received)

    async def in_packets():
        return {text for text in (old, new) for data in responder._parsed if text in data}

    async def in_zeroconf():
        return {record.text for record in responder._zeroconf.cache.entries_with_name(f"{name}.{SIGNAL_TYPE}")}

    with running_loop() as loop:
        run(network.refresh())
        try:
            [responder] = network.responders.values()
            deliver(old)
            deliver(new)
            now = TTL - 1
            deliver(new)
            assert run(in_packets()) == {old, new}

            now = TTL + 1
            until(lambda: run(in_packets()) == {new})
            assert run(in_zeroconf()) == {new}

            now = 2 * TTL
            until(lambda: not run(in_packets()))  # although no other packet has arrived
        finally:
            run(network.close())
