"""A job store for the tests of APScheduler."""

from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from sqlalchemy.pool import NullPool


def sqlite_job_store(path):
    """It has no pool: the scheduler's thread can query it after `shutdown`, and nobody would close that connection."""
    return SQLAlchemyJobStore(url=f"sqlite:///{path}", engine_options={"poolclass": NullPool})
