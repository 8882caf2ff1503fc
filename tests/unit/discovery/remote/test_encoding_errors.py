"""Exceptions that are part of a cycle, and those that cannot be rebuilt."""

import dataclasses
import io
import traceback
import urllib.error

import pytest

from discovery.errors import RemoteError
from discovery.remote.encoding import Codec, by_value

CODEC = Codec(lambda value: None, str)


@by_value
@dataclasses.dataclass
class Report:
    errors: list


def report_of(count, link=lambda report: report):
    report = Report([ValueError(f"row {row:04}") for row in range(count)])
    for error in report.errors:
        error.report = link(report)
    return report


@pytest.mark.parametrize("count", [1, 2, 50])
def test_error_arrives_with_the_report_that_lists_it(count):
    report = report_of(count)
    for _ in range(2):  # one message does not affect the next
        arrived = CODEC.loads(CODEC.dumps(report.errors[-1]))
        assert type(arrived) is ValueError
        assert [error.args for error in arrived.report.errors] == [error.args for error in report.errors]


@pytest.mark.parametrize(
    "link",
    [lambda report: report, lambda report: {"context": report}, lambda report: list(report.errors)],
    ids=["report", "context", "siblings"],
)
@pytest.mark.parametrize(
    "select",
    [lambda report: report.errors[-1], lambda report: report, lambda report: ExceptionGroup("rows", report.errors)],
    ids=["error", "report", "group"],
)
def test_errors_are_encoded_a_constant_number_of_times(link, select):
    encoded = []
    codec = Codec(encoded.append, str)  # `refer` sees each record and exception
    value = select(report_of(200, link))
    assert type(codec.loads(codec.dumps(value))) is type(value)
    assert len(encoded) < 10 * 200


def test_shared_attribute_outside_a_cycle_arrives_each_time():
    error = ValueError("no")
    error.report = Report([KeyError("a")])
    assert [len(arrived.report.errors) for arrived in CODEC.loads(CODEC.dumps([error] * 3))] == [1, 1, 1]


@by_value
class UpstreamError(urllib.error.HTTPError):
    """It looks up missing attributes in its file, which cannot be sent."""


@by_value
@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    reason: str


def raise_and_send(error):
    with pytest.raises(type(error)):
        raise error
    return CODEC.loads(CODEC.dumps(error))


def test_error_that_needs_an_unsendable_attribute_arrives_and_can_be_printed():
    with UpstreamError("http://www.example.com", 404, "Not Found", {}, io.BytesIO()) as error:
        arrived = raise_and_send(error)
    assert type(arrived) is RemoteError
    assert arrived.type_name.endswith("UpstreamError")
    assert "HTTP Error 404: Not Found" in str(arrived)
    assert "raise_and_send" in "".join(traceback.format_exception(arrived))


def test_error_that_refuses_the_remote_traceback_arrives_as_a_remote_error():
    arrived = raise_and_send(FrozenError("sold out"))
    assert type(arrived) is RemoteError
    assert "sold out" in str(arrived)


@by_value
class BatchError(Exception):
    def __init__(self):
        self.failures = [object()]

    def __len__(self):
        return len(self.failures)


def test_error_whose_length_needs_an_unsendable_attribute_arrives_as_a_remote_error():
    assert type(raise_and_send(BatchError())) is RemoteError
