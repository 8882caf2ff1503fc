"""Access lists and TLS settings."""

import pytest

from discovery.errors import BadAccessRule
from discovery.remote.access.security import TLS, Access

A, B, X = "192.0.2.1", "192.0.2.2", "203.0.113.7"


@pytest.mark.parametrize(
    ("rules", "admitted", "refused"),
    [
        ("", [A, X, "::1"], []),
        (f"deny all allow {A} allow {B}", [A, B], [X, "::1"]),
        (f"allow all deny {X}", [A, "::1"], [X]),
        (f"deny {X} allow all", [A, "::1"], [X]),
        (f"deny {X}", [A, "::1"], [X]),
        (f"allow {A}", [A], [B, X]),
        (f"allow {A} deny {A}", [], [A, B]),
        ("deny 192.0.2.0/24 allow 192.0.2.0/30", [A, B], ["192.0.2.99", X]),
        ("deny all", [], [A, "::1"]),
        ("deny all allow fe80::/10", ["fe80::1%eth0"], [A, "::1"]),
        (f"deny all allow {A}", [f"::ffff:{A}"], [f"::ffff:{X}"]),
        ("allow all allow 192.0.2.0/24 deny 192.0.2.1/32", [B, X], [A]),
    ],
)
def test_most_specific_rule_wins_in_any_order(rules: str, admitted: list[str], refused: list[str]) -> None:
    words = rules.split()
    backwards = [f"{verb} {where}" for verb, where in zip(words[::2], words[1::2], strict=True)][::-1]
    for access in (Access(rules), Access(*backwards)):
        assert [host for host in [*admitted, *refused] if access.admits(host)] == admitted, access


@pytest.mark.parametrize(
    ("rules", "named"),
    [
        ("permit all", "permit"),
        ("allow", "allow"),
        ("allow example.com", "example.com"),
        ("deny 192.0.2.1/24", "192.0.2.1/24"),
        ("deny 192.0.2.*", r"192\.0\.2\.\*"),
    ],
)
def test_malformed_rule_is_rejected(rules: str, named: str) -> None:
    with pytest.raises(BadAccessRule, match=named):
        Access(rules)


def test_invalid_tls_settings_are_rejected() -> None:
    with pytest.raises(ValueError, match="certificate"):
        TLS().for_server()
    with pytest.raises(ValueError, match="authority"):
        TLS().for_client()
    with pytest.raises(ValueError, match=r"nowhere\.pem"):
        TLS("nowhere.pem").for_server()
    with pytest.raises(ValueError, match="test_access"):
        TLS(authority=__file__).for_client()
