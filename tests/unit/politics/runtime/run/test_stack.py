"""Whose code is the application's, so that its loops are stopped."""

import sys

import pytest

from politics.runtime.run import stack

RECORDS = {"shop": ["shop", "billing"], "client": ["client"]}
"""The packages of each installed distribution."""


@pytest.mark.parametrize(
    ("folder", "package", "is_application"),
    [
        ("site-packages", "shop", True),
        ("site-packages", "billing", True),
        ("site-packages", "client", False),
        ("site-packages", "unlisted", False),
        ("app", "client", False),
        ("app", "unlisted", True),
    ],
)
def test_library_is_a_distribution_that_holds_no_job(tmp_path, monkeypatch, folder, package, is_application):
    for name, packages in RECORDS.items():
        (info := tmp_path / folder / f"{name}-1.0.dist-info").mkdir(parents=True)
        (info / "RECORD").write_text("".join(f"{each}/__init__.py,,\n" for each in packages))
    monkeypatch.setattr(stack, "job_packages", {"shop"})
    names = {"__name__": f"{package}.orders", "sys": sys}
    exec(compile("frame = sys._getframe()", tmp_path / folder / package / "orders.py", "exec"), names)
    assert stack.is_application_frame(names["frame"]) == is_application
