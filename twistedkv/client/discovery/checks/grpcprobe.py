"""The probe for gRPC's health service. Source: grpc/grpc ``doc/health-checking.md``."""

from __future__ import annotations

import socket
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote

from google.protobuf.message import DecodeError

from twistedkv.client.discovery.checks.outcomes import FailedError
from twistedkv.client.discovery.checks.steps import Steps
from twistedkv.client.discovery.checks.targets import Target
from twistedkv.client.discovery.checks.tcpprobe import MAX_ANSWER_BYTES, TcpProbe, receive, send
from twistedkv.errors import Code
from twistedkv.pb.health_pb2 import HealthCheckRequest, HealthCheckResponse
from twistedkv.protocols.grpc.client import GrpcClientConnection

_PATH: Final = "/grpc.health.v1.Health/Check"
_STATUS_NAMES: Final = {number: name for name, number in HealthCheckResponse.ServingStatus.items()}
_ADVICE: Final = {
    Code.UNIMPLEMENTED: " (the server lacks grpc.health.v1; add it, or check with tcp://)",
    Code.NOT_FOUND: " (the health service does not know the name in the URL)",
}


@dataclass(frozen=True, slots=True)
class _Reply:
    code: int
    text: str
    message: bytes


class GrpcProbe(TcpProbe):
    """Passes if the service in the URL's path is SERVING. Without a path, it asks about the whole server."""

    def __init__(self, target: Target) -> None:
        super().__init__(target)
        self._request = HealthCheckRequest(service=unquote(target.path.removeprefix("/"))).SerializeToString()

    def _ask(self, connection: socket.socket) -> Steps[str]:
        reply = yield from self._call(connection)
        if reply.code != Code.OK:
            code = Code(reply.code)
            raise FailedError(self._excerpt.of(code.name + _ADVICE.get(code, ""), reply.text.encode()))
        try:
            status = HealthCheckResponse.FromString(reply.message).status
        except DecodeError:
            raise FailedError("the answer is not that of gRPC's health service") from None
        if status != HealthCheckResponse.SERVING:
            raise FailedError(_STATUS_NAMES.get(status, f"unknown status {status}"))
        return "SERVING"

    def _call(self, connection: socket.socket) -> Steps[_Reply]:
        replies: list[_Reply] = []
        grpc = GrpcClientConnection(self.target.authority, "https" if self.target.trust else "http")
        grpc.start()
        grpc.call(_PATH, self._request, lambda *reply: replies.append(_Reply(*reply)), [*self.target.headers.items()])
        received_bytes = 0
        while not replies:
            yield from send(connection, grpc.take_output())
            data = yield from receive(connection)
            received_bytes += len(data)
            if received_bytes > MAX_ANSWER_BYTES:
                raise FailedError(f"the answer is longer than {MAX_ANSWER_BYTES} bytes")
            grpc.receive(data)
            is_over = grpc.closing or not data
            if not grpc.has_settings and (is_over or data.startswith(b"HTTP/")):
                raise FailedError(
                    "no answer in HTTP/2; check the port, and whether it needs grpc://, grpcs:// or http://"
                )
            if is_over:
                grpc.lost()
        return replies[0]
