"""Security tests: untrusted input against every network-facing component. See contributing/security-testing.md."""
