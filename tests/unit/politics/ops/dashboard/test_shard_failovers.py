"""A dead shard owner is one incident, however its shards move. Leases last 10 s."""

from election.record import Record, State, Takeover
from politics.ops.dashboard.timeline import History
from politics.ops.status.polling.reading import read_row
from politics.sharding.balance import Owner
from tests.support.overview import NOON, silent


def shard(pid, renewed, taken=None):
    """Describe a shard by its owner and last renewal. `taken` has the previous owner and the time of the takeover."""
    takeover = taken and Takeover(f"web:{taken[0]}", f"web:{pid}", round(1000 * (NOON + taken[1])))
    note = Owner(str(pid), shards=2).note
    written = round(1000 * (NOON + renewed))
    return Record(1, str(pid), 1, 10_000, State.HELD, "web", pid, written, note=note, takeover=takeover)


def replay(*polls):
    """Feed (seconds after noon, shard, shard) polls to a history. A poll without shards has failed."""
    history = History()
    for after, *shards in polls:
        now = NOON + after
        records = {f"index/{number}": record for number, record in enumerate(shards)}
        history.update([read_row(records.get, "index", "", now) if shards else silent("index")(now)], now)
    return history.to_json(now)


def incidents(page):
    return [(incident["kind"], incident.get("count", 1)) for incident in page["wrong"] + page["past"]]


FIRST = (3, shard(1, 0), shard(1, 2))


def test_shards_that_move_in_one_poll():
    page = replay(FIRST, (13, shard(2, 13, (1, 13)), shard(2, 13, (1, 13))))
    assert incidents(page) == [("failover", 1)]
    assert "web:1" in page["past"][0]["text"]
    assert page["group index"]["outages"] == [{"since": NOON + 2, "until": NOON + 13}]


def test_shards_that_move_slowly_are_one_incident_at_any_time():
    moving = [(at, shard(2, at, (1, 11)), shard(1, 2)) for at in range(11, 40)]
    assert incidents(replay(FIRST, *moving)) == [("shards", 1)]
    moved = [(at, shard(2, at, (1, 11)), shard(2, at, (1, 40))) for at in (40, 41, 42)]
    page = replay(FIRST, *moving, *moved)
    assert incidents(page) == [("failover", 1)]
    assert page["past"][0]["until"] == NOON + 40


def test_owners_that_die_together_are_named_together():
    (incident,) = replay((3, shard(1, 0), shard(2, 2)), (13, shard(3, 13, (1, 13)), shard(3, 13, (2, 13))))["past"]
    assert "web:1, web:2" in incident["text"]


def test_frozen_owner_that_keeps_a_shard():
    page = replay(FIRST, (11, shard(2, 11, (1, 11)), shard(1, 2)), (12, shard(2, 11, (1, 11)), shard(1, 11.5)))
    assert incidents(page) == [("failover", 1)]


def test_second_death_of_the_same_pid_counts_again():
    def killed(at):
        return [(at, shard(1, at), shard(2, at)), (at + 11, shard(2, at + 11, (1, at + 11)), shard(2, at + 11))]

    assert incidents(replay(*killed(0), *killed(20))) == [("failover", 2)]


def test_handover_and_old_takeover_are_no_incident():
    assert incidents(replay((3, shard(1, 0, (2, -60)), shard(1, 2)), (4, shard(2, 4, (2, -60)), shard(2, 4)))) == []


def test_takeover_after_an_outage_belongs_to_the_outage():
    page = replay(FIRST, (4,), (30,), (31, *FIRST[1:]), (32, shard(2, 32, (1, 32)), shard(2, 32, (1, 32))))
    assert incidents(page) == [("store", 1)]
