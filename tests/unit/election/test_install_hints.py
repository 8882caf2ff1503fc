"""A store whose driver is too old says what to install."""

import pytest

from election import BadStoreURL, open_register
from election.runtime import install_hints
from election.stores.adapters import ADAPTERS

DRIVERS = {"postgresql": "psycopg", "mysql": "pymysql", "etcd": "etcd3gw", "zookeeper": "kazoo"}


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Return a function that makes a version of a library appear to be installed."""

    def add(name, version):
        (directory := tmp_path / f"{name}-{version}.dist-info").mkdir()
        (directory / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
        monkeypatch.syspath_prepend(tmp_path)
        install_hints._outdated.cache_clear()

    yield add
    install_hints._outdated.cache_clear()


@pytest.mark.parametrize("store", sorted({adapter.module for adapter in ADAPTERS.values() if adapter.has_extra}))
def test_old_driver_gets_an_install_hint(install, store):
    driver = DRIVERS.get(store, store)
    install(driver, "0.9.post1")
    with pytest.raises(BadStoreURL, match=rf"{driver} 0\.9.* '{store}' extra"):
        open_register(ADAPTERS[store].example)


@pytest.mark.parametrize("version", ["2.11", "2.11.0", "2.100.dev1", "10.0", "unknown"])
def test_versions_are_compared_as_numbers(install, version):
    install("kazoo", version)
    assert install_hints._outdated("zookeeper") == ""


@pytest.mark.parametrize("package", ["redis", "politics"])
def test_store_opens_if_metadata_was_stripped(install, tmp_path, package):
    install(package, "0.1")
    metadata = tmp_path / f"{package}-0.1.dist-info" / "METADATA"
    metadata.rename(metadata.with_name("RECORD"))
    open_register("redis://localhost").close()
