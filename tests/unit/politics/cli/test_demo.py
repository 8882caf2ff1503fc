"""The status table in `politics demo`."""

import pytest

from politics.cli.demo.demo import OUTPUT_INDENT, _with_narrow_table


@pytest.mark.parametrize(("host", "has_leader"), [("web1", True), ("h" * 67, False)], ids=["short", "long"])
def test_status_table_fits_80_columns(host: str, has_leader: bool) -> None:
    piped = [
        "group       state  lease  iteration  next run  last run                leader",
        f"demo-17995  idle   1.5 s  12         now       just now, done in 9 ms  {host}:18075",
        f"  {host}:18075 leader",
    ]
    titles, cells, member = _with_narrow_table(piped)
    assert OUTPUT_INDENT + max(len(titles), len(cells)) <= 80
    assert titles.index("last run") == cells.index("just now")
    assert (host in cells) is has_leader
    assert member == piped[2]
