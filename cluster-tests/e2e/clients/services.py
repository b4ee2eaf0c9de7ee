"""Health and reflection, as probes and grpcurl call them; their messages are written by hand.

Usage: services.py HOST:PORT. Exits with 0 when everything is as it should be.
"""

import sys

import grpc

SERVING = b"\x08\x01"


def field(number, text):
    return bytes([number << 3 | 2, len(text)]) + text


with grpc.insecure_channel(sys.argv[1]) as channel:
    check = channel.unary_unary("/grpc.health.v1.Health/Check")
    for service in (b"", b"alluvium.v1.Ingest", b"alluvium.v1.Query"):
        assert check(field(1, service)) == SERVING, service
    try:
        check(field(1, b"nothing"))
        raise AssertionError("no error")
    except grpc.RpcError as error:
        assert error.code() == grpc.StatusCode.NOT_FOUND, error

    reflect = channel.stream_stream("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo")
    # All services, and the file that has one of them.
    services, file = reflect(iter([field(7, b"*"), field(4, b"alluvium.v1.Query")]))
    assert b"alluvium.v1.Ingest" in services and b"grpc.health.v1.Health" in services, services
    assert b"alluvium/v1/query.proto" in file and b"QueryRequest" in file, file
