"""Counts in messages. Pure."""


def counted(count: int, noun: str) -> str:
    """Return "1 job" or "2,000 jobs". The noun must form its plural with an s."""
    if count == 1:
        return f"1 {noun}"
    return f"{count:,} {noun}s"
