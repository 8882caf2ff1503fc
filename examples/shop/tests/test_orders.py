"""Run the scheduler on two simulated hosts."""

from unittest.mock import patch

from shop.jobs import jobs


def test_two_hosts_send_each_order_once(two_workers, fake_clock):
    with patch("shop.warehouse.send") as send:
        two_workers(jobs)
        fake_clock.advance(15)  # past the first tick, at 10 seconds
    assert send.call_count == 2


def test_other_host_carries_on_when_one_is_cut_off(two_workers, fake_clock, fake_store):
    with patch("shop.warehouse.send") as send:
        web1, _web2 = two_workers(jobs)
        fake_clock.advance(15)
        fake_store.cut(web1)
        fake_clock.advance(10)
    assert send.call_count == 4


def test_orders_are_retried_before_the_next_tick(two_workers, fake_clock):
    with patch("shop.warehouse.send", side_effect=[ConnectionError, None, None]) as send:
        two_workers(jobs)
        fake_clock.advance(15)
    assert send.call_count == 3  # one failure, then both orders
