"""Service URLs, and the encoding and signing of offers."""

import pytest

from discovery.errors import BadAnnouncement, BadURL
from discovery.registry import Service, ServiceURL
from discovery.registry.offer import MAX_CLOCK_SKEW_SECONDS, InvalidOffer, Offer, parse
from discovery.registry.url import check_metadata, check_name, default_app

SECRET = b"between us"
OFFER = Offer(
    "service-0123456789abcdef", Service("app", "User", "remote://192.0.2.1:99/x", "Users"), "remote://192.0.2.1:99/d"
)


def test_url_round_trip() -> None:
    url = ServiceURL.parse("distributed://user_server_1/User")
    assert url == ("user_server_1", "User")
    assert str(url) == "distributed://user_server_1/User"


@pytest.mark.parametrize("bad", ["", "User", "http://app/User", "distributed://app", "distributed:///User",
                                 "distributed://app/", "distributed://app/a/b", "distributed://a b/User", None,
                                 "distributed://app/" + "x" * 65])  # fmt: skip
def test_invalid_url_is_quoted_in_the_error(bad: str) -> None:
    with pytest.raises(BadURL) as caught:
        ServiceURL.parse(bad)
    assert repr(bad) in str(caught.value)


@pytest.mark.parametrize("url", ["shop/Stock", "distributed://shop/Stock"])
def test_mixing_up_a_name_and_a_url_suggests_the_other_method(url: str) -> None:
    with pytest.raises(BadURL, match=r"lookup\(\)"):
        check_name(url, "service")
    with pytest.raises(BadURL, match=r"find\(\)"):
        ServiceURL.parse("Stock")


@pytest.mark.parametrize("offer", [OFFER, OFFER.changed(True), OFFER.changed(True).changed(False)])
@pytest.mark.parametrize("secret", [b"", SECRET])
def test_offer_round_trip(offer: Offer, secret: bytes) -> None:
    assert parse(offer.name, offer.properties(secret, 1000), secret, 1000 + MAX_CLOCK_SKEW_SECONDS) == offer


@pytest.mark.parametrize("change", [{"url": "remote://203.0.113.6:99/x"}, {"at": "203.0.113.6"}, {"mac": "0" * 40},
                                    {"time": "2000"}, {"n": "7"}, {"mac": "\u00e4"}, {"loan": "1"}])  # fmt: skip
def test_tampered_offer_is_rejected(change: dict[str, str]) -> None:
    with pytest.raises(InvalidOffer, match="forged"):
        parse(OFFER.name, OFFER.properties(SECRET, 1000) | change, SECRET, 1000)


def test_renamed_stale_or_unsigned_offer_is_rejected() -> None:
    signed = OFFER.properties(SECRET, 1000)
    with pytest.raises(InvalidOffer, match="forged"):
        parse("service-fedcba9876543210", signed, SECRET, 1000)
    with pytest.raises(InvalidOffer, match="clocks"):
        parse(OFFER.name, signed, SECRET, 1001 + MAX_CLOCK_SKEW_SECONDS)
    with pytest.raises(InvalidOffer, match="unsigned"):
        parse(OFFER.name, OFFER.properties(b"", 1000), SECRET, 1000)


@pytest.mark.parametrize(
    "wrong", [{"app": ""}, {"name": "a/b"}, {"n": "many"}, {"url": "remote://nowhere"}, {"lender": "remote://"}]
)
def test_malformed_offer_is_rejected(wrong: dict[str, str]) -> None:
    with pytest.raises(InvalidOffer, match="malformed"):
        parse(OFFER.name, OFFER.properties(b"", 0) | wrong, b"", 0)
    with pytest.raises(InvalidOffer, match="malformed"):
        parse(OFFER.name, {"app": "app"}, b"", 0)
    with pytest.raises(InvalidOffer, match="strings"):
        parse(OFFER.name, {"app": 7}, b"", 0)  # type: ignore[dict-item]


def test_metadata_is_sorted_by_key() -> None:
    assert check_metadata({"zone": "eu", "tier": "é" * 100}) == (("tier", "é" * 100), ("zone", "eu"))


@pytest.mark.parametrize(
    ("metadata", "keyword"),
    [
        (["zone"], "dictionary"),
        ({"a=b": "eu"}, "key"),
        ({"zone": 7}, "printable"),
        ({"zone": "eu\n"}, "printable"),
        ({"zone": "é" * 101}, "202 bytes"),
        ({"one": "x" * 200, "two": "x" * 200}, "414 bytes"),
    ],
)
def test_invalid_metadata_is_rejected(metadata, keyword: str) -> None:
    with pytest.raises(BadAnnouncement, match=keyword):
        check_metadata(metadata)


def test_default_app_is_host_and_pid_if_that_fits():
    assert default_app("h" * 59, 4711) == "h" * 59 + "_4711"


@pytest.mark.parametrize("host", ["h" * 56, "h" * 252, "build host #", "caf\udce9" * 20])
def test_default_app_is_valid_and_distinct_on_any_host(host):
    apps = {check_name(default_app(host + last, pid), "app") for last in "ab" for pid in (1, 4194304)}
    assert len(apps) == 4


def test_listed_address_suggests_a_proxy():
    with pytest.raises(BadURL, match=r"proxy\(\)"):
        ServiceURL.parse(OFFER.service.url)
