"""Calls any gRPC method of a secure node, with messages that are built from its reflection service."""

from pathlib import Path

import grpc
from google.protobuf import descriptor_pool, json_format, message_factory
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from world import Denied

DENIALS = (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED)


class GrpcClient:
    def __init__(self, world, node=0):
        def channel(name=None):
            pair = [(world.certs / f"{name}.{kind}").read_bytes() for kind in ("key", "crt")] if name else []
            credentials = grpc.ssl_channel_credentials(Path(world.ca).read_bytes(), *pair)
            return grpc.secure_channel(world.nodes[node].grpc, credentials, [("grpc.enable_http_proxy", 0)])

        self.anonymous, self.operator, self.node = channel(), channel("operator"), channel("node")
        reflection = ProtoReflectionDescriptorDatabase(self.operator)
        pool = descriptor_pool.DescriptorPool(reflection)
        services = [pool.FindServiceByName(name) for name in reflection.get_services()]
        self.methods = {f"{one.name}.{method.name}": method for one in services for method in one.methods}

    def stream(self, identity, name, requests, metadata=(), timeout=60):
        """Returns the responses of a call. Every kind of call looks like a bidirectional stream on the wire."""
        method = self.methods[name]
        request, response = (message_factory.GetMessageClass(one) for one in (method.input_type, method.output_type))
        channel = self.operator if identity.kind == "certificate" else self.anonymous
        path = f"/{method.containing_service.full_name}/{method.name}"
        call = channel.stream_stream(path, request.SerializeToString, response.FromString)
        credentials = [("authorization", identity.authorization)] if identity.authorization else []
        messages = (json_format.ParseDict(fields, request()) for fields in requests)
        return call(messages, metadata=[*credentials, *metadata], timeout=timeout)

    def call(self, identity, name, fields=None, metadata=()):
        """Returns the first response, or None. Raises Denied, or grpc.RpcError for other failures."""
        responses = self.stream(identity, name, [fields or {}], metadata)
        try:
            return next(responses, None)
        except grpc.RpcError as error:
            if error.code() in DENIALS:
                raise Denied(error.details()) from None
            raise
        finally:
            responses.cancel()
