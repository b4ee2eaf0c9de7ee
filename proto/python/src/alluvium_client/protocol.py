"""The messages and calls of the gRPC package `alluvium.v1`.

`protocol.binpb` holds its descriptors, which work with every release of protobuf. They are loaded
into a pool of their own, so that a program can also use code that it generates from the protos.
After a change to those, run this in the directory `proto`:

    python -m grpc_tools.protoc -I. --include_imports alluvium/v1/query.proto \
        -o python/src/alluvium_client/protocol.binpb
"""

from collections.abc import Iterator
from importlib import resources
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

PACKAGE = "alluvium.v1"
DESCRIPTORS = descriptor_pb2.FileDescriptorSet.FromString(
    resources.files("alluvium_client").joinpath("protocol.binpb").read_bytes()
)

_POOL = descriptor_pool.DescriptorPool()
for _file in DESCRIPTORS.file:
    _POOL.Add(_file)

#: The fields of a request, or of each request if the method takes a stream of them.
Fields = dict[str, Any] | Iterator[dict[str, Any]]


def start(channel: Any, method: str, fields: Fields, **options: Any) -> Any:
    """Calls a method such as `Query.Lookup`, and returns its response or stream of responses."""
    found = _POOL.FindMethodByName(f"{PACKAGE}.{method}")
    request = message_factory.GetMessageClass(found.input_type)
    response = message_factory.GetMessageClass(found.output_type)
    if isinstance(fields, dict):
        kind = channel.unary_stream if found.server_streaming else channel.unary_unary
        argument = request(**fields)
    else:
        kind = channel.stream_stream
        argument = (request(**each) for each in fields)
    path = f"/{found.containing_service.full_name}/{found.name}"
    return kind(path, request.SerializeToString, response.FromString)(argument, **options)
