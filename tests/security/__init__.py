"""Security tests: untrusted input against every network-facing component. See README.md."""
