"""Logs, metrics and traces through the exporters of OpenTelemetry's SDK.

Usage: otlp.py HOST:PORT HTTP-HOST:PORT. Exits with 0 when everything is as it should be.
"""

import json
import sys
import urllib.request

import grpc
from opentelemetry.exporter.otlp.proto.grpc.log_exporter import OTLPLogExporter
from opentelemetry.exporter.otlp.proto.grpc.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
from opentelemetry.logs import SeverityNumber
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.metrics.view import ExponentialBucketHistogramAggregation, View
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.trace import SpanKind, Status, StatusCode

CLIENT, HTTP = sys.argv[1:3]
TO = {"endpoint": f"http://{CLIENT}", "insecure": True}
RESOURCE = Resource.create({"service.name": "till", "host.cpu.count": 4})


def section(name):
    print(f"-- {name}", flush=True)


def ask(sql):
    request = urllib.request.Request(f"http://{HTTP}/v1/sql", sql.encode())
    request.add_header("Accept", "application/x-ndjson")
    request.add_header("Content-Type", "text/plain")
    with urllib.request.urlopen(request, timeout=60) as answer:
        return [json.loads(line) for line in answer.read().splitlines()]


def traces():
    section("traces, compressed")
    exporter = OTLPSpanExporter(**TO, compression=grpc.Compression.Gzip)
    provider = TracerProvider(resource=RESOURCE)
    provider.add_span_processor(BatchSpanProcessor(exporter))
    tracer = provider.get_tracer("sales", "1.2")
    with tracer.start_as_current_span("pay", kind=SpanKind.SERVER, attributes={"cents": 250}):
        for number in range(2_000):
            with tracer.start_as_current_span("check") as span:
                span.add_event("looked", {"number": number})
        with tracer.start_as_current_span("book") as span:
            span.set_status(Status(StatusCode.ERROR, "no money"))
    assert provider.force_flush()
    provider.shutdown()
    found = ask(
        "SELECT p.name AS parent, c.name, c.status, c.status_message, count(*) AS n, "
        "min(c.duration_ns) >= 0 AS lasted FROM otel_traces c "
        "JOIN otel_traces p ON p.span_id = c.parent_span_id AND p.trace_id = c.trace_id "
        "GROUP BY 1, 2, 3, 4 ORDER BY c.name"
    )
    assert [(one["parent"], one["name"], one["n"], one["lasted"]) for one in found] == [
        ("pay", "book", 1, True),
        ("pay", "check", 2_000, True),
    ], found
    assert (found[0]["status"], found[0]["status_message"]) == ("error", "no money"), found
    [pay] = ask(
        "SELECT kind, service_name, scope_name, scope_version, length(trace_id) AS digits, "
        "json_get_int(attributes, 'cents') AS cents, "
        "json_get_int(resource_attributes, 'host.cpu.count') AS cores "
        "FROM otel_traces WHERE name = 'pay' AND parent_span_id IS NULL"
    )
    assert pay == {
        "kind": "server",
        "service_name": "till",
        "scope_name": "sales",
        "scope_version": "1.2",
        "digits": 32,
        "cents": 250,
        "cores": 4,
    }, pay


def logs():
    section("logs")
    provider = LoggerProvider(resource=RESOURCE)
    provider.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter(**TO)))
    logger = provider.get_logger("drawer")
    logger.emit(
        timestamp=1_797_563_700_123_456_789,
        severity_number=SeverityNumber.ERROR,
        severity_text="ERROR",
        body="it is stuck",
        attributes={"drawer": 7},
    )
    logger.emit(severity_number=SeverityNumber.INFO, body={"coins": [1, 2]})
    assert provider.force_flush()
    provider.shutdown()
    found = ask(
        "SELECT severity_number, severity_text, body, service_name, scope_name, "
        "json_get_int(attributes, 'drawer') AS drawer, time "
        "FROM otel_logs ORDER BY severity_number DESC"
    )
    assert found[0].pop("time").startswith("2026-12-18T03:15:00.123456"), found
    assert found[0] == {
        "severity_number": 17,
        "severity_text": "ERROR",
        "body": "it is stuck",
        "service_name": "till",
        "scope_name": "drawer",
        "drawer": 7,
    }, found
    assert json.loads(found[1]["body"]) == {"coins": [1, 2]}, found


def metrics():
    section("metrics")
    # Only what is flushed is exported: the next time would be after the test.
    reader = PeriodicExportingMetricReader(
        OTLPMetricExporter(**TO), export_interval_millis=3_600_000
    )
    powers = View(instrument_name="wait", aggregation=ExponentialBucketHistogramAggregation())
    provider = MeterProvider([reader], resource=RESOURCE, views=[powers])
    meter = provider.get_meter("queue")
    meter.create_counter("served", unit="1").add(3, {"lane": "a"})
    for histogram in (meter.create_histogram("scan", unit="s"), meter.create_histogram("wait")):
        histogram.record(1.5)
        histogram.record(2.5)
    assert provider.force_flush()
    provider.shutdown()
    found = ask(
        "SELECT name, kind, temporality, is_monotonic, value, count, sum, max, unit, "
        "json_get_str(attributes, 'lane') AS lane, distribution FROM otel_metrics "
        "WHERE scope_name = 'queue'"
    )
    by_name = {one["name"]: one for one in found}
    served, scan, wait = by_name["served"], by_name["scan"], by_name["wait"]
    assert (served["kind"], served["value"], served["lane"]) == ("sum", 3.0, "a"), served
    assert (served["temporality"], served["is_monotonic"]) == ("cumulative", True), served
    assert (scan["kind"], scan["count"], scan["sum"]) == ("histogram", 2, 4.0), scan
    assert (wait["kind"], wait["max"]) == ("exponential_histogram", 2.5), wait


def partial_success():
    section("a span without ids is rejected, others of its request are not")
    request = trace_service_pb2.ExportTraceServiceRequest()
    spans = request.resource_spans.add().scope_spans.add().spans
    spans.add(name="nameless")
    spans.add(name="whole", trace_id=bytes([1] * 16), span_id=bytes([2] * 8))
    with grpc.insecure_channel(CLIENT) as channel:
        answer = trace_service_pb2_grpc.TraceServiceStub(channel).Export(request, timeout=60)
    assert answer.partial_success.rejected_spans == 1, answer
    assert "nameless" in answer.partial_success.error_message, answer
    names = ask("SELECT name FROM otel_traces WHERE name IN ('nameless', 'whole')")
    assert names == [{"name": "whole"}], names


def main():
    traces()
    logs()
    metrics()
    partial_success()
    print("ok")


main()
