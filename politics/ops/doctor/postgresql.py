"""Findings that are specific to PostgreSQL. Pure."""

from collections.abc import Iterator, Sequence

from politics.ops.doctor.findings import Finding, abbreviate, advice, danger


def check_other_schemas(schemas: Sequence[str]) -> Iterator[Finding]:
    """Yield a finding if other schemas have our table. It is no danger, since they may be separate on purpose."""
    if schemas:
        yield advice(
            "postgresql",
            f"also has a politics_cells in {abbreviate(schemas)}, and each schema has its own locks and leaders",
            "if they are one deployment, stop its processes and give them all the same ?schema=",
        )


def check_replicated_commit(error: str) -> Iterator[Finding]:
    """Yield a finding if a commit that needs a synchronous standby has failed with `error`."""
    if error:
        yield danger(
            "postgresql",
            f"did not commit a write, as happens while a synchronous standby is lost: {error}",
            "start the standbys in synchronous_standby_names, or change that setting. "
            "No leader can be elected until then",
        )
