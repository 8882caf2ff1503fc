"""The OpenTelemetry and Sentry recipes in docs/history.md, run against in-memory exporters."""

import re
from unittest.mock import patch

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


def test_sentry_gets_one_pair_of_check_ins_per_tick():
    check_ins = []

    class InMemory(Transport):
        def capture_envelope(self, envelope):
            check_ins.extend(item.payload.json for item in envelope.items if item.type == "check_in")

    scope = sentry_sdk.get_global_scope()
    scope.set_client(sentry_sdk.Client(dsn="", transport=InMemory(), default_integrations=False))
    try:
        with Rehearsal() as test, patch.object(sentry_sdk, "init"):
            test.two_workers(recipe("sentry_sdk")["jobs"])
            test.clock.advance(330)
    finally:
        scope.set_client(None)
    assert [(item["monitor_slug"], item["status"]) for item in check_ins] == [
        ("send-orders", "in_progress"),
        ("send-orders", "ok"),
    ]
