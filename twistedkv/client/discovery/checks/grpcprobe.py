"""The health check of a gRPC server. Source: grpc/grpc ``doc/health-checking.md``."""

from typing import Any, Final
from urllib.parse import unquote

from google.protobuf.message import DecodeError
from twisted.internet.defer import Deferred
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure

from twistedkv.client.discovery.checks.outcomes import FailedError
from twistedkv.client.discovery.checks.targets import CheckTarget
from twistedkv.client.discovery.checks.tcpprobe import MAX_ANSWER_BYTES, TcpProbe, tls_error
from twistedkv.client.discovery.hostcache import Addresses
from twistedkv.errors import Code
from twistedkv.pb.health_pb2 import HealthCheckRequest, HealthCheckResponse
from twistedkv.protocols.grpc.client import GrpcClientConnection
from twistedkv.scheduling.reactor import Reactor

_PATH: Final = "/grpc.health.v1.Health/Check"
_STATUS_NAMES: Final = {number: name for name, number in HealthCheckResponse.ServingStatus.items()}
_ADVICE: Final = {
    Code.UNIMPLEMENTED: " (the server lacks grpc.health.v1; add it, or check with tcp://)",
    Code.NOT_FOUND: " (the health service does not know the name in the URL)",
}
_NOT_HTTP2: Final = "no answer in HTTP/2; check the port, and whether it needs grpc://, grpcs:// or http://"


class GrpcProbe(TcpProbe):
    """A probe that passes if the service in the URL's path, or without a path the whole server, is SERVING."""

    async def _check(self, reactor: Reactor, addresses: Addresses) -> str:
        call = _HealthCall(self.target)
        transport = await self._connect(reactor, addresses, self.target, call)
        try:
            code, text, message = await call.reply
        finally:
            transport.loseConnection()
        if code != Code.OK:
            raise FailedError(self._sanitizer.of(code.name + _ADVICE.get(code, ""), text.encode()))
        try:
            status = HealthCheckResponse.FromString(message).status
        except DecodeError:
            raise FailedError("the answer is not that of gRPC's health service") from None
        if status != HealthCheckResponse.SERVING:
            raise FailedError(_STATUS_NAMES.get(status, f"unknown status {status}"))
        return "SERVING"


class _HealthCall(Protocol):
    """Makes one call of the health service. ``reply`` fires with its status code, status text and message."""

    transport: Any

    def __init__(self, target: CheckTarget) -> None:
        self.reply: Deferred[tuple[Code, str, bytes]] = Deferred()
        self._received_bytes = 0
        self._grpc = GrpcClientConnection(target.authority, "https" if target.tls_contexts else "http")
        self._grpc.start()
        request = HealthCheckRequest(service=unquote(target.path.removeprefix("/"))).SerializeToString()
        self._grpc.call(_PATH, request, self._take_reply, [*target.headers.items()])

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)
        self.transport.write(self._grpc.take_output())

    def dataReceived(self, data: bytes) -> None:
        self._received_bytes += len(data)
        if self._received_bytes > MAX_ANSWER_BYTES:
            self._end(Failure(FailedError(f"the answer is longer than {MAX_ANSWER_BYTES} bytes")))
            return
        self._grpc.receive(data)
        if self._grpc.closing or (data.startswith(b"HTTP/") and not self._grpc.has_settings):
            self.connectionLost()
        elif not self.reply.called:
            self.transport.write(self._grpc.take_output())

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if error := tls_error(reason):
            self._end(Failure(error))
        self._grpc.lost()

    def _take_reply(self, code: int, text: str, message: bytes) -> None:
        self._end((Code(code), text, message) if self._grpc.has_settings else Failure(FailedError(_NOT_HTTP2)))

    def _end(self, result: tuple[Code, str, bytes] | Failure) -> None:
        if not self.reply.called:
            self.reply.callback(result)
