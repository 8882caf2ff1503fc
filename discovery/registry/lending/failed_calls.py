"""Recognizes the error of a call to a borrowed service, and turns it into a `LoanLost`.

The result is also an instance of the call's error class, so a program may catch either around its `borrow` block.
"""

from discovery.errors import CallTimeout, ConnectionLost, LoanLost, NoSuchObject
from discovery.remote.address import Address
from discovery.remote.encoding.values import send_as
from discovery.remote.objects import was_rejected


class _LoanLostInCall(LoanLost):
    """Its subclasses appear as `LoanLost` in tracebacks and logs."""

    def __init_subclass__(cls) -> None:
        cls.__name__ = cls.__qualname__ = LoanLost.__name__
        cls.__module__ = LoanLost.__module__

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle by the class of the call's error, because the name of this class leads to a plain `LoanLost`."""
        _, call_error = type(self).__bases__
        return _create, (call_error, str(self)), vars(self)


class _LoanLostDisconnected(_LoanLostInCall, ConnectionLost):
    """The loan has ended, and a call lost its connection."""


class _LoanLostTimedOut(_LoanLostInCall, CallTimeout):
    """The loan has ended, and a call timed out."""


class _LoanLostRejected(_LoanLostInCall, NoSuchObject):
    """The loan has ended, and its owner rejected a call."""


_LOAN_LOST_CLASSES: dict[type[Exception], type[LoanLost]] = {
    ConnectionLost: _LoanLostDisconnected,
    CallTimeout: _LoanLostTimedOut,
    NoSuchObject: _LoanLostRejected,
}
for _call_error, _loan_lost in _LOAN_LOST_CLASSES.items():
    send_as(_loan_lost, _call_error)  # the borrower may be a served method


def is_failed_call(error: object, address: Address) -> bool:
    """Return whether a call to `address` raised `error` because it was rejected or got no response."""
    if type(error) not in _LOAN_LOST_CLASSES:
        return False
    if isinstance(error, NoSuchObject):
        return was_rejected(error, address.object_id)
    return isinstance(error, ConnectionLost) and error._address == address


def as_loan_lost(error: Exception, message: str) -> LoanLost:
    """Return a `LoanLost` that also has the class and attributes of `error`, which passed `is_failed_call`."""
    lost = _create(type(error), message)
    vars(lost).update(vars(error))  # such as `maybe_executed`, which a handler for the error's class may read
    return lost


def _create(call_error: type[Exception], message: str) -> LoanLost:
    return _LOAN_LOST_CLASSES[call_error](message)
