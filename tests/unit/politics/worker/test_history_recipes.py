"""The OpenTelemetry and Sentry recipes in docs/history.md, run against in-memory exporters."""

import functools
import logging
import re
from unittest.mock import patch

import pytest
import sentry_sdk
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from sentry_sdk.transport import Transport

from politics.testing.rehearsal import Rehearsal
from tests.support.processes import ROOT


def recipe(library):
    """Run the page's code block that uses `library`, and return its globals."""
    blocks = re.findall(r"^```python\n(.*?)^```$", (ROOT / "docs/history.md").read_text(), re.M | re.S)
    (code,) = (block for block in blocks if library in block)
    names = {"__name__": "recipe"}
    exec(code, names)
    return names


def test_opentelemetry_gets_one_span_per_run():
    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    with Rehearsal() as test, patch.object(trace, "get_tracer", provider.get_tracer):
        test.two_workers(recipe("opentelemetry")["jobs"])
        test.clock.advance(35)
    spans = exporter.get_finished_spans()
    assert [span.name for span in spans] == ["send_orders"] * 3
    assert len({span.attributes["job.tick"] for span in spans}) == 3


@pytest.fixture
def sent(monkeypatch):
    """The items that Sentry gets. The recipe's own `init` call applies, but patches no other library."""
    items = []

    class InMemory(Transport):
        def capture_envelope(self, envelope):
            items.extend(envelope.items)

    init = functools.partial(sentry_sdk.init, "", transport=InMemory(), default_integrations=False)
    monkeypatch.setattr(sentry_sdk, "init", init)
    # `LoggingIntegration` replaces this method, and Sentry remembers that it has done so. Undo both afterwards.
    monkeypatch.setattr(logging.Logger, "callHandlers", logging.Logger.callHandlers)
    monkeypatch.setattr(sentry_sdk.integrations, "_processed_integrations", set())
    yield items
    sentry_sdk.get_client().close()
    sentry_sdk.get_global_scope().set_client(None)


def payloads(items, kind):
    return [item.payload.json for item in items if item.type == kind]


def run_one_tick(jobs):
    with Rehearsal() as test:
        test.two_workers(jobs)
        test.clock.advance(330)


def test_sentry_gets_one_pair_of_check_ins_per_tick(sent):
    run_one_tick(recipe("sentry_sdk")["jobs"])
    assert [(item["monitor_slug"], item["status"]) for item in payloads(sent, "check_in")] == [
        ("send-orders", "in_progress"),
        ("send-orders", "ok"),
    ]


def test_sentry_gets_the_exception_of_a_failed_run_with_its_breadcrumbs(sent):
    def fail(*_arguments):
        logging.getLogger("shop").warning("connecting to the warehouse")
        raise ConnectionError("the warehouse is closed")

    names = recipe("sentry_sdk")
    names["print"] = fail  # the job's only statement
    run_one_tick(names["jobs"])
    assert [item["status"] for item in payloads(sent, "check_in")] == ["in_progress", "error"]
    (event,) = (item for item in payloads(sent, "event") if "exception" in item)
    assert event["exception"]["values"][-1]["value"] == "the warehouse is closed"
    assert "connecting to the warehouse" in [crumb["message"] for crumb in event["breadcrumbs"]["values"]]
