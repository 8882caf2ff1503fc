"""The RPC state machine, without sockets."""

import random
import re
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from discovery.errors import BadMessage, CannotTravel
from discovery.remote.protocol import (
    HEADER,
    MAGIC,
    TRANSITIONS,
    VERSION,
    ConversationState,
    Kind,
    Message,
    Protocol,
    Role,
)

VERSION_1 = """
OPENING    server  GREETING → IDLE
IDLE       client  CALL → CALLED
CALLED     server  RESULT → IDLE, ERROR → IDLE, HOLD → HELD, STREAM → STREAMING
HELD       client  CONFIRM → CONFIRMED
CONFIRMED  server  RESULT → IDLE, ERROR → IDLE
STREAMING  client  NEXT → FETCHING
FETCHING   server  RESULT → IDLE, ERROR → IDLE, BATCH → STREAMING
"""
"""State, the side that may send, and message → next state."""
LIMIT = 1000
STATES_AND_ROLES = [(state, role) for state in TRANSITIONS for role in Role]


def frame(kind: int, body: bytes = b"", size: int | None = None) -> bytes:
    return HEADER.pack(MAGIC, VERSION, kind, len(body) if size is None else size) + body


def pair(state: ConversationState = ConversationState.OPENING) -> tuple[Protocol, Protocol]:
    """Return both sides in `state`, indexed by role."""
    sides = Protocol(Role.CLIENT, LIMIT), Protocol(Role.SERVER, LIMIT)
    for side in sides:
        side.state = state
    return sides


def split_at(data: bytes, cuts: list[int]) -> list[bytes]:
    return [data[a:b] for a, b in pairwise([0, *sorted(cut % (len(data) + 1) for cut in cuts), len(data)]) if a < b]


def test_transitions_match_protocol_version_1() -> None:
    """Released processes speak version 1, so changing the table requires a new version."""
    rows = re.findall(r"^([A-Z]+) +(client|server) +(.*)$", VERSION_1, re.MULTILINE)
    expected = {state: (who, dict(re.findall(r"([A-Z]+) → ([A-Z]+)", moves))) for state, who, moves in rows}
    expected["IDLE"][1]["AUTHENTICATE"] = "CALLED"  # sent only after a challenge, which released servers never send
    assert VERSION == 1
    assert expected == {
        state.name: (turn.name.lower(), {kind.name: then.name for kind, then in allowed.items()})
        for state, (turn, allowed) in TRANSITIONS.items()
    }


def test_every_kind_and_state_is_reachable() -> None:
    moves = [move for _, allowed in TRANSITIONS.values() for move in allowed.items()]
    assert {kind for kind, _ in moves} == set(Kind)
    assert {ConversationState.OPENING, ConversationState.BROKEN} | {state for _, state in moves} == set(
        ConversationState
    )
    for kind in Kind:  # each kind has exactly one sender
        assert len({turn for turn, allowed in TRANSITIONS.values() if kind in allowed}) == 1


@pytest.mark.parametrize(("state", "role"), STATES_AND_ROLES, ids=lambda value: value.name)
def test_only_listed_transitions_are_allowed(state: ConversationState, role: Role) -> None:
    turn, allowed = TRANSITIONS[state]
    for kind in Kind:
        if turn is role and kind in allowed:
            us, them = pair(state)[role], pair(state)[1 - role]
            assert them.receive(us.send(kind, b"body")) == Message(kind, b"body")
            assert us.state is them.state is allowed[kind]
        else:
            us, them = pair(state)[role], pair(state)[1 - role]
            with pytest.raises(RuntimeError, match=f"{kind.name}.*{state.name}"):
                us.send(kind)
            assert us.state is state
            with pytest.raises(BadMessage):
                them.receive(frame(kind))
            assert them.state is ConversationState.BROKEN


def test_broken_state_is_final() -> None:
    server = pair()[Role.SERVER]
    server.send(Kind.GREETING)
    with pytest.raises(BadMessage, match="b'GET / HT'"):
        server.receive(b"GET / HTTP/1.1\r\n\r\n")
    with pytest.raises(BadMessage):
        server.receive(frame(Kind.CALL))
    with pytest.raises(RuntimeError, match="BROKEN"):
        server.send(Kind.RESULT)
    assert not server.partial


@pytest.mark.parametrize("data", [b"G", b"\x16\x03\x01", MAGIC[:1] + b"x", b"\0"])
def test_wrong_magic_is_rejected_from_the_first_bytes(data: bytes) -> None:
    with pytest.raises(BadMessage, match="Unrecognized protocol"):
        pair(ConversationState.IDLE)[Role.SERVER].receive(data)


@pytest.mark.parametrize("size", [LIMIT + 1, 2**31, 2**32 - 1])
def test_oversized_message_is_rejected_from_its_header(size: int) -> None:
    server = pair(ConversationState.IDLE)[Role.SERVER]
    header = frame(Kind.CALL, size=size)
    for byte in header[:-1]:
        assert server.receive(bytes([byte])) is None
    with pytest.raises(BadMessage, match=f"{size} bytes.*1000"):
        server.receive(header[-1:])
    with pytest.raises(CannotTravel, match=r"1001 bytes.*1000"):
        pair(ConversationState.IDLE)[Role.CLIENT].send(Kind.CALL, b"x" * (LIMIT + 1))


def test_oversized_send_leaves_the_state_unchanged() -> None:
    client = pair(ConversationState.IDLE)[Role.CLIENT]
    with pytest.raises(CannotTravel):
        client.send(Kind.CALL, b"x" * (LIMIT + 1))
    assert client.send(Kind.CALL, b"x" * LIMIT)


def test_consecutive_messages_and_trailing_bytes() -> None:
    client, server = pair(ConversationState.IDLE)
    for size in (5, 900, 0):
        assert server.receive(client.send(Kind.CALL, bytes(size))) == Message(Kind.CALL, bytes(size))
        assert client.receive(server.send(Kind.RESULT, b"x")) == Message(Kind.RESULT, b"x")
    with pytest.raises(BadMessage, match="3 extra bytes"):
        server.receive(client.send(Kind.CALL, b"body") + b"abc")


def test_rejected_message_clears_the_buffer() -> None:
    server = pair(ConversationState.IDLE)[Role.SERVER]
    assert server.receive(frame(Kind.CALL, b"x" * 500)[:400]) is None
    assert server.partial
    with pytest.raises(BadMessage):
        server.receive(b"x" * 500)
    assert not server.partial


@given(st.data())
def test_messages_survive_any_fragmentation(data: st.DataObject) -> None:
    sides = pair()
    for _ in range(data.draw(st.integers(1, 12))):
        state = sides[0].state
        turn, allowed = TRANSITIONS[state]
        kind, body = data.draw(st.sampled_from(list(allowed))), data.draw(st.binary(max_size=40))
        sent = sides[turn].send(kind, body)
        *most, last = [sides[1 - turn].receive(piece) for piece in split_at(sent, data.draw(st.lists(st.integers(0))))]
        arrived = [message for message in [*most, last] if message is not None]
        assert [(message.kind, bytes(message.body)) for message in arrived] == [(kind, body)]
        assert sides[0].state is sides[1].state is allowed[kind]
        assert not sides[1 - turn].partial


def test_fragmented_parsing_is_linear() -> None:
    """Quadratic parsing would take a minute here."""
    size, piece = 10_000_000, 100
    server = Protocol(Role.SERVER, size)
    server.state = ConversationState.IDLE
    data = frame(Kind.CALL, bytes(size))
    last = (len(data) - 1) // piece * piece
    for at in range(0, last, piece):
        assert server.receive(data[at : at + piece]) is None
    message = server.receive(data[last:])
    assert message is not None
    assert len(message.body) == size


@pytest.mark.parametrize(("state", "role"), STATES_AND_ROLES, ids=lambda value: value.name)
def test_mutated_frame_parses_or_raises_bad_message(state: ConversationState, role: Role) -> None:
    rng = random.Random(state * 2 + role)
    for _ in range(700):
        side = pair(state)[role]
        data = bytearray(frame(rng.choice(list(Kind)), rng.randbytes(rng.choice([0, 3, 900]))))
        for _ in range(rng.randrange(4)):
            at = rng.randrange(len(data))
            data[at : at + rng.randrange(3)] = rng.randbytes(rng.randrange(3)) or data[at : at + 2]
        try:
            for piece in split_at(bytes(data), [rng.randrange(2**16) for _ in range(rng.randrange(4))]):
                message = side.receive(piece)
                assert message is None or message.kind in TRANSITIONS[state][1]
        except BadMessage:
            assert side.state is ConversationState.BROKEN


class Conversation(RuleBasedStateMachine):
    """A client, a server, and an attacker who injects bytes between them."""

    def __init__(self) -> None:
        super().__init__()
        self.sides = pair()
        self.in_flight = [bytearray(), bytearray()]  # indexed by recipient

    @rule(kind=st.sampled_from(Kind), role=st.sampled_from(Role), body=st.binary(max_size=LIMIT + 20))
    def send(self, kind: Kind, role: Role, body: bytes) -> None:
        side = self.sides[role]
        turn, allowed = TRANSITIONS.get(side.state, (None, {}))
        may = turn is role and kind in allowed
        try:
            self.in_flight[1 - role] += side.send(kind, body)
            assert may
            assert len(body) <= LIMIT
        except CannotTravel:
            assert may
            assert len(body) > LIMIT
        except RuntimeError:
            assert not may

    @rule(role=st.sampled_from(Role), data=st.binary(max_size=20) | st.sampled_from(Kind).map(frame))
    def inject(self, role: Role, data: bytes) -> None:
        self.in_flight[role] += data

    @precondition(lambda self: any(self.in_flight))
    @rule(role=st.sampled_from(Role), size=st.integers(1, 2 * LIMIT))
    def arrive(self, role: Role, size: int) -> None:
        side, before = self.sides[role], self.sides[role].state
        data = bytes(self.in_flight[role][:size])
        del self.in_flight[role][:size]
        if not data:
            return
        try:
            message = side.receive(data)
        except BadMessage:
            assert side.state is ConversationState.BROKEN
            return
        assert side.state is (before if message is None else TRANSITIONS[before][1][message.kind])
        assert TRANSITIONS[before][0] is not role

    @invariant()
    def buffer_is_bounded(self) -> None:
        for side in self.sides:
            assert len(side._partial) < HEADER.size + LIMIT
            assert side.wanted > 0


Conversation.TestCase.settings = settings(stateful_step_count=30)
test_conversation = Conversation.TestCase
