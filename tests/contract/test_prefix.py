"""`?prefix=` in a URL. `RegisterContract` tests that it keeps the cells of environments apart."""

import pickle

import pytest

from election import BadStoreURL, open_register
from election.stores.descriptions import public_url


def test_prefix_survives_pickling_and_is_announced():
    register = open_register("memcached://user:secret@localhost:1,localhost:2?prefix=staging&timeout=2")
    copy = pickle.loads(pickle.dumps(register.shard("billing")))
    assert (copy.prefix, copy.store.address) == ("staging", register.shard("billing").store.address)
    assert public_url(register) == "memcached://localhost:1,localhost:2?prefix=staging"


@pytest.mark.parametrize("prefix", ["", "$ENV", "a/b", "x" * 33])
def test_invalid_prefix_is_rejected(prefix):
    with pytest.raises(BadStoreURL, match="prefix must" if prefix else "prefix= is empty"):
        open_register(f"memory://?prefix={prefix}")
