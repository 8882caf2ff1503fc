"""Findings about the shared key, from the signatures of service announcements. Pure."""

from collections.abc import Iterator, Mapping

from discovery.registry.offer import InvalidOffer, is_signed_with, parse
from discovery.registry.protection import WEAK_SECRET_PROBLEM, WEAK_SECRET_REMEDY, Protection
from politics.ops.doctor.findings import Finding, abbreviate, advice, fine

SUBJECT = "shared key"
MISMATCH_REMEDY = (
    "set the same POLITICS_SHARED_KEY and POLITICS_SECRET on every host; during a rotation, list the other key in "
    "POLITICS_SHARED_KEY_FALLBACKS"
)


def check_keys(protection: Protection, announcements: Mapping[str, Mapping[str, str]]) -> Iterator[Finding]:
    """Yield the findings about this host's keys, given the properties of each service announcement by its name."""
    if protection.has_weak_secret:
        yield advice(SUBJECT, WEAK_SECRET_PROBLEM, WEAK_SECRET_REMEDY)
    keys = protection.accepted_keys
    matching = set[str]()
    different = set[str]()
    unsigned = set[str]()
    for name, properties in announcements.items():
        try:
            url = str(parse(name, properties, b"", 0.0).service_url)
        except InvalidOffer:
            continue
        if "mac" not in properties:
            unsigned.add(url)
        elif is_signed_with(keys, name, properties):
            matching.add(url)
        else:
            different.add(url)
    if different:
        has_own_key = bool(keys) and not protection.is_unconfigured
        problem = "a key or secret, but this host has none"
        if has_own_key:
            problem = "a different key or secret than this host's"
        yield advice(SUBJECT, f"services are signed with {problem}: {abbreviate(sorted(different))}", MISMATCH_REMEDY)
    if unsigned and keys:
        effect = "ignores them" if protection.required_signature else "will ignore them once its key is required"
        text = f"services have no key, so this host {effect}: {abbreviate(sorted(unsigned))}"
        yield advice(SUBJECT, text, "set the same POLITICS_SHARED_KEY and POLITICS_SECRET here and in their providers")
    if matching:
        yield fine(SUBJECT, f"matches the signature of {abbreviate(sorted(matching))}")
