"""The cells of `test_ordinary_jobs.py` that `make test` leaves out."""

import itertools

import pytest

from tests.integration.politics.runtime.test_ordinary_jobs import JOBS, MODES, QUICK_CELLS, TROUBLES, check_cell
from tests.support.servers.postgresql import PostgreSQLServer

CELLS = [cell for cell in itertools.product(JOBS, TROUBLES, MODES) if cell not in QUICK_CELLS]


@pytest.fixture(scope="session")
def prices_database():
    with PostgreSQLServer() as server:
        server.sql("CREATE TABLE prices (cents int)")
        yield server


@pytest.mark.parametrize(("job", "trouble", "mode"), CELLS)
def test_application_works_afterwards(job, trouble, mode, request, monkeypatch):
    if job == "psql":
        server = request.getfixturevalue("prices_database")
        monkeypatch.setenv("PGHOST", server.host)
        monkeypatch.setenv("PGPORT", str(server.port))
        monkeypatch.setenv("PGUSER", "postgres")
    check_cell(job, trouble, mode, request)
