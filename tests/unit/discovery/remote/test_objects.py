"""The table of served objects finds an object's IDs without a scan."""

from collections.abc import Iterator
from unittest.mock import patch

import pytest

from discovery.errors import NoSuchObject
from discovery.remote import objects
from discovery.remote.objects import ObjectTable, address_of


class Camera:
    def snap(self) -> None:
        pass


@pytest.fixture
def table() -> Iterator[ObjectTable]:
    table = ObjectTable(keep=60, clock=lambda: 0.0, host=lambda _near: "localhost")
    yield table
    table.clear()


@pytest.mark.parametrize("same_object", [False, True])
def test_withdrawal_costs_the_same_however_many_objects_are_served(table: ObjectTable, same_object: bool) -> None:
    camera = Camera()

    def steps_to_withdraw_one(count: int) -> int:
        addresses = [table.add(camera if same_object else Camera()) for _ in range(count)]
        with (
            patch.object(objects, "identity", wraps=objects.identity) as identified,
            patch.object(table, "_is_from_add", wraps=table._is_from_add) as classified,
        ):
            table.remove_address(addresses[0])
        assert len(table) == count - 1
        table.clear()
        return identified.call_count + classified.call_count

    assert 0 < steps_to_withdraw_one(10) == steps_to_withdraw_one(1000)


def test_object_is_served_until_its_last_added_address_is_removed(table: ObjectTable) -> None:
    camera = Camera()
    first, second, third = (table.add(camera) for _ in range(3))
    loan = table.alias(camera)
    table.remove_address(third)
    assert address_of(camera) == second
    table.remove_address(second)
    assert address_of(camera) == first
    assert table.find(loan.object_id) is camera
    table.remove_address(first)
    assert address_of(camera) is None
    with pytest.raises(NoSuchObject):
        table.find(loan.object_id)


def test_removing_a_bound_method_removes_all_its_ids_and_no_others(table: ObjectTable) -> None:
    camera = Camera()
    kept = table.add(camera)
    table.lend(camera.snap)
    table.add(camera.snap)
    table.remove_alias(table.alias(camera.snap))
    table.remove(camera.snap)
    assert (len(table), address_of(camera), address_of(camera.snap)) == (1, kept, None)
    table.remove(camera)
    assert not table._ids
