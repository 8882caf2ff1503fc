"""A client can tell a call that did not run from a `NoSuchObject` that the method raised."""

from discovery.errors import NoSuchObject
from discovery.remote.encoding import Codec
from discovery.remote.objects import rejection, was_rejected

CODEC = Codec(lambda value: None, str)


def received(error: NoSuchObject) -> NoSuchObject:
    return CODEC.loads(CODEC.dumps(error))


def test_rejection_is_recognized_whatever_its_wording() -> None:
    assert was_rejected(received(rejection("printer", "gone")), "printer")


def test_rejection_of_a_nested_call_is_not_ours_even_if_it_quotes_our_id() -> None:
    assert not was_rejected(received(rejection("spooler", "'spooler' of 'printer' is gone")), "printer")


def test_error_that_the_method_has_built_is_no_rejection() -> None:
    assert not was_rejected(received(NoSuchObject("No object is served as 'printer'")), "printer")
