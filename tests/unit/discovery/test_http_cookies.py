"""The translation of cookies between a provider and a client that uses `distributed://` URLs."""

import pytest

from discovery.http.cookies import CookieTranslator
from discovery.http.urls import ServiceRequest, http_endpoint

REQUEST = ServiceRequest.parse("distributed://Shop/Api/orders")
PLAIN = http_endpoint("http://web.example.com/shop/v1")
SECURE = http_endpoint("https://web.example.com/shop/v1")


@pytest.mark.parametrize(
    ("attributes", "translated"),
    [
        ("; Path=/", "; Path=/Api"),
        ("", "; Path=/Api"),
        ("; Path=/shop/v1/cart", "; Path=/Api/cart"),
        ("; Path=/shop", "; Path=/Api"),
        ("; Path=/login", "; Path=/Api%2F/login"),
        ("; Domain=.example.com; HttpOnly", "; Path=/Api; HttpOnly"),
        ("; Domain=other.example.com", "; Path=/Api; Domain=other.example.com"),  # the jar rejects it, as it would have
    ],
)
def test_path_and_domain_are_translated(attributes, translated):
    assert CookieTranslator().for_client(f"id=1{attributes}", REQUEST, PLAIN) == f"id=1{translated}"


def test_filter_cannot_end_the_path_attribute():
    filtered = ServiceRequest.parse("distributed://Shop/Api;zone=eu/orders")
    assert CookieTranslator().for_client("id=1; Path=/shop/v1", filtered, PLAIN) == "id=1; Path=/Api"


def test_secure_cookie_is_sent_only_over_https():
    cookies = CookieTranslator()
    assert cookies.for_client("id=1; Secure", REQUEST, SECURE) == "id=1; Path=/Api"
    assert cookies.for_provider("id=1; theme=dark", REQUEST, SECURE) == "id=1; theme=dark"
    assert cookies.for_provider("id=1; theme=dark", REQUEST, PLAIN) == "theme=dark"


def test_plain_cookie_with_the_same_name_does_not_expose_the_secure_one():
    cookies = CookieTranslator()
    cookies.for_client("id=secret; Secure", REQUEST, SECURE)
    cookies.for_client("id=plain", REQUEST, PLAIN)
    assert cookies.for_provider("id=secret; id=plain", REQUEST, PLAIN) == "id=plain"


@pytest.mark.parametrize(("page", "expected"), [("cart", "id=1"), ("cart/7", "id=1"), ("cartoon", ""), ("", "")])
def test_copy_keeps_the_path_of_its_cookie(page, expected):
    cookies = CookieTranslator()
    copy = cookies.copy_for_client("id=1; Path=/shop/v1/cart", REQUEST, PLAIN).partition(";")[0]
    filtered = ServiceRequest.parse(f"distributed://Shop/Api;zone=eu/{page}")
    assert cookies.for_provider(copy, filtered, PLAIN) == expected
