"""An API server for each test process, and a namespace for each test."""

import secrets

import pytest

from tests.contract.conftest import opened  # noqa: F401
from tests.support.servers.kubernetes import Kubernetes


@pytest.fixture(scope="package")
def cluster():
    """A shared API server. Tests must leave it running."""
    with Kubernetes() as server:
        yield server


@pytest.fixture
def namespace(cluster):
    name = f"test-{secrets.token_hex(4)}"
    cluster.api.add_namespace(name)
    return name


@pytest.fixture
def url(cluster, namespace):
    return cluster.url_of(namespace) + "&timeout=10"
