"""Parsing and formatting of remote addresses."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from discovery.errors import BadAddress
from discovery.remote import Address
from discovery.remote.address import MAX_ADDRESS, SCHEME, parse_advertise

PRINTABLE = st.characters(exclude_categories=["C", "Z"])
NAMES = st.text(st.characters(codec="ascii", categories=["L", "N"], include_characters="-._"), min_size=1, max_size=60)
HOSTS = NAMES | st.ip_addresses(v=4).map(str) | st.ip_addresses(v=6).map(str) | st.just("fe80::1%eth0")
ADDRESSES = st.builds(Address, st.text(PRINTABLE, min_size=1, max_size=150), HOSTS, st.integers(1, 65535))


@given(ADDRESSES)
def test_address_round_trips(address: Address) -> None:
    assert Address.parse(str(address)) == address


@given(
    st.text(max_size=40).map(lambda rest: SCHEME + rest)
    | st.text(st.sampled_from("[]:/@%019 aé٣"), max_size=30).map(lambda rest: SCHEME + rest)
    | st.tuples(ADDRESSES.map(str), st.integers(0, 320), st.text(max_size=3)).map(lambda t: t[0][: t[1]] + t[2])
)
def test_only_the_canonical_form_parses(text: str) -> None:
    try:
        address = Address.parse(text)
    except BadAddress:
        return
    assert str(address) == text


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("remote://192.0.2.5:7647/ring", Address("ring", "192.0.2.5", 7647)),
        ("remote://[::1]:7001/x", Address("x", "::1", 7001)),
        ("remote://host.example:1/HW:notes/2@home", Address("HW:notes/2@home", "host.example", 1)),
    ],
)
def test_documented_examples(text: str, address: Address) -> None:
    assert (Address.parse(text), str(address)) == (address, text)


@pytest.mark.parametrize(
    "rest",
    [
        *("", "h", "h:1", "h/x", "h:1/", ":1/x", "h:/x", "h:0/x", "h:65536/x", "h:99999/x", "h:01/x", "h:+1/x"),
        *("h:٣/x", "::1:1/x", "[h]:1/x", "[::1:1/x", "::1]:1/x", "[[::1]]:1/x", "[::1]1/x", "u@h:1/x", "h:1/x y"),
        *("h:1/x\n", " h:1/x"),
        *("h:1/\u2028", "h:1/\x00", "h:1:1/x", "h:" + "1" * 250 + "/x"),
    ],
)  # fmt: skip
def test_malformed_address_error_shows_the_value_and_the_format(rest: str) -> None:
    with pytest.raises(BadAddress, match="remote://HOST:PORT/ID") as caught:
        Address.parse(SCHEME + rest)
    assert repr(SCHEME + rest)[1:60] in str(caught.value)


@pytest.mark.parametrize("text", ["", "PYRO:x@h:1", "REMOTE://h:1/x", "http://h:1/x", " remote://h:1/x", None, b"x"])
def test_other_schemes_and_types_are_rejected(text: object) -> None:
    with pytest.raises(BadAddress):
        Address.parse(text)  # type: ignore[arg-type]


@pytest.mark.parametrize("character", "@:/[]%a0 é")
def test_overlong_address_is_rejected_with_a_short_message(character: str) -> None:
    for size in (MAX_ADDRESS + 1 - len(SCHEME), 40_000, 10_000_000):
        with pytest.raises(BadAddress) as caught:
            Address.parse(SCHEME + character * size)
        assert len(str(caught.value)) < 300
    assert Address.parse(f"{SCHEME}h:1/{'x' * (MAX_ADDRESS - len(SCHEME) - 4)}")


@pytest.mark.parametrize(
    ("text", "host", "ports"),
    [("example.com:7000", "example.com", [7000]), (":7000-7001", "", [7000, 7001]), ("[::1]:80", "::1", [80])],
)
def test_advertised_address_has_a_host_and_a_port_range(text: str, host: str, ports: list[int]) -> None:
    parsed_host, parsed_ports = parse_advertise(text)
    assert (parsed_host, list(parsed_ports)) == (host, ports)


@pytest.mark.parametrize("text", ["example.com", "example.com:0", "example.com:9-8", "example.com:1-65536"])
def test_invalid_advertised_address_names_the_variable(text: str) -> None:
    with pytest.raises(BadAddress, match="POLITICS_ADVERTISE"):
        parse_advertise(text)
