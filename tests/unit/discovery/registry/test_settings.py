"""A registry's settings may appear in a debugger or an error report."""

from discovery import Registry


def test_repr_shows_neither_keys_nor_the_store(tmp_path):
    store = f"sqlite:///{tmp_path}/hidden.db"
    registry = Registry("shop", store=store, shared_key="hidden key" * 4, secret="hidden secret" * 4)
    shown = repr(registry._politics_settings)
    registry.close()
    assert "shop" in shown
    assert "hidden" not in shown
