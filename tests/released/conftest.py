"""Fixtures for tests that run several versions side by side."""

import pytest

from tests.integration.conftest import make_stage, old_memcached, old_store
from tests.integration.politics.integrations.test_celery import broker, make_beats
from tests.released import RELEASED, unpack
from tests.support.processes import ROOT

__all__ = ["broker", "make_beats", "make_stage", "old_memcached", "old_store", "versions"]


@pytest.fixture(scope="session")
def versions(tmp_path_factory: pytest.TempPathFactory) -> dict[str, tuple[str, ...]]:
    """Map each release, and "today", to a command prefix that makes `python -m` run that version.

    Each version uses its own copy of `tests`. Only `member` is shared.
    """
    content = ("politics", "election", "discovery", "tests")
    folders = {commit: unpack(commit, tmp_path_factory.mktemp(commit), *content) for commit in RELEASED}
    programs = f"PYTHONPATH={ROOT / 'tests' / 'released'}"
    return {version: ("env", f"--chdir={folder}", programs) for version, folder in (folders | {"today": ROOT}).items()}
