"""The translation between `distributed://` URLs and a provider's URLs."""

import pytest

from discovery.errors import BadURL
from discovery.http.urls import ServiceRequest, http_endpoint

API = "distributed://Shop/Api"
ORIGIN = "http://web.example.com:8000"
PROVIDER = http_endpoint(f"{ORIGIN}/v1?tenant=a")


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        (API, "/v1?tenant=a"),
        (f"{API}/orders?page=2", "/v1/orders?tenant=a&page=2"),
        (f"{API};zone=eu/orders", "/v1/orders?tenant=a"),
        (f"{API}%2F/login?next=1", "/login?next=1"),
    ],
)
def test_request_extends_the_registered_url(url, expected):
    assert ServiceRequest.parse(url).url_at(PROVIDER) == ORIGIN + expected


def test_query_without_a_path_is_a_filter():
    request = ServiceRequest.parse(f"{API}?zone=eu")
    assert request.wanted == ServiceRequest.parse(f"{API};zone=eu/orders").wanted
    assert request.wanted != ServiceRequest.parse(API).wanted
    assert request.url_at(PROVIDER) == f"{ORIGIN}/v1?tenant=a"


def test_app_name_that_the_client_encoded_is_decoded():
    assert ServiceRequest.parse("distributed://xn--caf-dma/Api").wanted.app == "café"


@pytest.mark.parametrize("url", ["distributed://Shop", f"{API};zone/orders"])
def test_invalid_request_url_is_rejected(url):
    with pytest.raises(BadURL):
        ServiceRequest.parse(url)


@pytest.mark.parametrize("url", ["remote://example.com:1/x", "http://", "http://example.com:0", "http://a..b/"])
def test_provider_without_a_valid_http_url_has_no_endpoint(url):
    assert http_endpoint(url) is None


def test_endpoint_is_normalized_and_hides_its_credentials():
    endpoint = http_endpoint("http://user:secret@Web.Example.com:80")
    assert str(endpoint) == "http://web.example.com/"


@pytest.mark.parametrize(
    ("location", "expected"),
    [
        ("/v1/cart?tenant=a&page=2#top", f"{API}/cart?page=2#top"),
        ("cart", f"{API}/cart"),
        ("/v1?page=2", f"{API};?page=2"),
        ("/login?next=1", f"{API}%2F/login?next=1"),
        ("/v10", f"{API}%2F/v10"),
    ],
)
def test_redirect_within_the_origin_stays_in_the_service(location, expected):
    assert ServiceRequest.parse(f"{API}/orders").redirect(PROVIDER, location) == expected


@pytest.mark.parametrize("location", ["https://example.com/", "http://me:pw@web.example.com:8000/v1", "http://[bad"])
def test_other_redirect_is_left_to_the_client(location):
    assert ServiceRequest.parse(f"{API}/orders").redirect(PROVIDER, location) == location
