"""OTLP over HTTP: the SDK's protobuf exporters, JSON as the specification has it, and failures.

Usage: otlp_http.py HTTP-HOST:PORT GRPC-HOST:PORT. Exits with 0 when every check passes.
"""

import gzip
import json
import sys
import urllib.error
import urllib.request

import grpc
from google.rpc import status_pb2
from opentelemetry.exporter.otlp.proto.http import Compression
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

HTTP, GRPC = sys.argv[1:3]
JSON, PROTOBUF = "application/json", "application/x-protobuf"
TRACE, SPAN = "0AF7651916CD43DD8448EB211C80319C", "00f067aa0ba902b7"
LIMIT = 4 << 20


def post(path, body, content_type, **headers):
    """Returns the status, the content type and the body of the response."""
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    request = urllib.request.Request(
        f"http://{HTTP}/v1/{path}", body, {"Content-Type": content_type, **headers}
    )
    try:
        response = urllib.request.urlopen(request, timeout=60)
    except urllib.error.HTTPError as failure:
        response = failure
    with response:
        return response.status, response.headers["Content-Type"], response.read()


def export(path, message):
    status, content_type, body = post(path, json.dumps(message).encode(), JSON)
    assert content_type == JSON, content_type
    return status, json.loads(body)


def rows(sql):
    status, _, body = post("sql", sql.encode(), "text/plain", Accept="application/x-ndjson")
    assert status == 200, body
    return [list(json.loads(line).values()) for line in body.splitlines()]


def spans(*items):
    return {"resourceSpans": [{"scopeSpans": [{"spans": list(items)}]}]}


def protobuf_exporters():
    traces = TracerProvider()
    exporter = OTLPSpanExporter(endpoint=f"http://{HTTP}/v1/traces", compression=Compression.Gzip)
    traces.add_span_processor(BatchSpanProcessor(exporter))
    for _ in range(100):
        traces.get_tracer("till").start_span("scan").end()
    traces.shutdown()
    assert rows("SELECT count(*) FROM otel_traces WHERE name = 'scan'") == [[100]]

    reader = PeriodicExportingMetricReader(OTLPMetricExporter(endpoint=f"http://{HTTP}/v1/metrics"))
    metrics = MeterProvider(metric_readers=[reader])
    metrics.get_meter("till").create_counter("sales").add(7)
    metrics.shutdown()
    assert rows("SELECT max(value) FROM otel_metrics WHERE name = 'sales'") == [[7]]


def json_requests():
    record = {
        "timeUnixNano": "1714903200123456000",
        "observedTimeUnixNano": 1714903201000000000,
        "severityNumber": 17,
        "traceId": TRACE,
        "spanId": SPAN,
        "body": {"stringValue": "größer"},
        "attributes": [{"key": "traceId", "value": {"intValue": "9007199254740993"}}],
        "fieldOfALaterVersion": {"nested": [1]},
    }
    logs = {"resourceLogs": [{"scopeLogs": [{"logRecords": [record]}]}]}
    assert export("logs", logs) == (200, {})
    found = rows(
        "SELECT severity_number, trace_id, span_id, body, attributes->>'traceId' FROM otel_logs "
        "WHERE time = '2024-05-05 10:00:00.123456+00'"
    )
    assert found == [[17, TRACE.lower(), SPAN, "größer", "9007199254740993"]], found

    whole = {"name": "whole", "traceId": TRACE, "spanId": SPAN, "parentSpanId": "", "kind": 2}
    status, response = export("traces", spans(whole, {"name": "without ids"}))
    assert (status, response["partialSuccess"]["rejectedSpans"]) == (200, "1"), response
    assert rows("SELECT kind FROM otel_traces WHERE name = 'whole'") == [["server"]]
    assert export("metrics", {}) == (200, {})


def failures():
    status, response = export("traces", spans({"traceId": "not hex!"}))
    assert status == 400 and "traceId" in response["message"], response
    status, content_type, body = post("logs", b"\xff\xff", PROTOBUF)
    assert (status, content_type) == (400, PROTOBUF)
    assert status_pb2.Status.FromString(body).code == grpc.StatusCode.INVALID_ARGUMENT.value[0]
    assert post("logs", b"{", JSON)[0] == 400
    assert post("logs", b"{}", "text/csv")[0] == 415
    assert post("logs", b"{}", JSON, Content_Encoding="br")[0] == 415
    assert post("logs", b"{}", JSON, Content_Encoding="gzip")[0] == 400
    padded = gzip.compress(b"{}" + b" " * LIMIT)
    assert post("logs", padded, JSON, Content_Encoding="gzip")[0] == 413


def oversized_grpc_request():
    request = trace_service_pb2.ExportTraceServiceRequest()
    request.resource_spans.add().scope_spans.add().spans.add(name="x" * LIMIT)
    with grpc.insecure_channel(GRPC) as channel:
        call = trace_service_pb2_grpc.TraceServiceStub(channel).Export.future(request, timeout=60)
        assert call.code() == grpc.StatusCode.RESOURCE_EXHAUSTED, call.code()


protobuf_exporters()
json_requests()
failures()
oversized_grpc_request()
