"""An error's text keeps only the scheme and host of each URL."""

import pytest

from election.stores.urls.masking import MAX_MESSAGE_CHARS, mask_passwords


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        ("404 for url: https://example.com/services/T1/x", "404 for url: https://example.com/***"),
        ("for url 'https://example.com/bot1:x/send?chat=@ops'", "for url 'https://example.com/***'"),
        ("http://127.0.0.1:8080/hook/a@x/y", "http://127.0.0.1:8080/***"),
        ("(see https://example.com?key=x).", "(see https://example.com/***)."),
        ("https://x@example.com/a#b and wss://[::1]:80/x", "https://example.com/*** and wss://[::1]:80/***"),
        ("postgresql://app:x/y@db.example.com/app", "postgresql://db.example.com/***"),
        ("['curl','https://example.com/it's/x','-s']", "['curl','https://example.com/***','-s']"),
        (r'{"hook": "https:\/\/example.com\/x"}', r'{"hook": "https:\/\/example.com/***"}'),
        ("with url: /bot1:x/send?a=b (Caused by y)", "with url: /*** (Caused by y)"),
        ("Invalid URL 'example.com/hook/x': no scheme", "Invalid URL 'example.com/***': no scheme"),
        ("remote://192.0.2.1:1/x", "remote://192.0.2.1:1/***"),
        ("distributed://me:x@shop/Api/reset/x", "distributed://shop/Api/***"),
    ],
)
def test_url_is_cut_to_its_scheme_and_host(text, masked):
    assert mask_passwords(text) == masked
    assert mask_passwords(masked) == masked


@pytest.mark.parametrize(
    "text",
    [
        "http://example.com:8080, or http://example.com/",
        "No distributed://shop/Prices?zone=eu among 2 services",
        "sqlite:////var/lib/jobs.db is locked",
        'File "/srv/app/url/jobs.py": check the URL and/or the path',
    ],
)
def test_text_without_a_secret_is_kept(text):
    assert mask_passwords(text) == text


@pytest.mark.parametrize("unit", ["a", "a:", "http://", "url: ", "url=a", "a://@", "'"])
def test_repetitive_text_is_masked_without_backtracking(unit):
    assert len(mask_passwords(unit * 1_000_000)) < 2 * MAX_MESSAGE_CHARS
