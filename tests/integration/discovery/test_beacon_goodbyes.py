"""What a standard browser last hears of a withdrawn service, over real multicast on loopback."""

import secrets

import discovery.beacon.responder
from discovery import Beacon
from discovery.beacon.responder import Responder
from tests.support.waiting import DEADLINE, until


def test_closing_sends_the_last_goodbye_that_is_still_owed(monkeypatch):
    responders, ttls = [], []
    open_responder = Responder.open

    async def open_and_listen(self):
        await open_responder(self)
        responders.append(self)
        send = self._zeroconf.async_send

        def record_and_send(out, *args, **options):
            ttls.extend(record.ttl for record, _ in out.answers if record.name == f"{service_type}.local.")
            send(out, *args, **options)

        self._zeroconf.async_send = record_and_send

    service_type = f"_t{secrets.token_hex(4)}._tcp"
    monkeypatch.setattr(Responder, "open", open_and_listen)
    monkeypatch.setattr(discovery.beacon.responder, "MAX_REPLY_DELAY_SECONDS", 10 * DEADLINE)
    with Beacon(["127.0.0.1"]) as beacon:
        service = beacon.publish(service_type, "Admin", 8080, {})
        until(lambda: ttls)
        service.withdraw()
        until(lambda: ttls.count(0) == 3)  # zeroconf's own goodbyes, which a delayed reply may follow
    assert ttls[-4:] == [0, 0, 0, 0]
