"""A client for the random sequences, with calls over gRPC and the gateway, streams, observers, and calls that block."""

from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor

from google.protobuf.message import Message

from tests.support.clients.streams import GatewayStream, GrpcStream, ResponseStream
from tests.support.clients.v3 import KEEP_ALIVE, OBSERVE, WATCH, CallResult, GatewayClient, GrpcioClient, Rpc
from tests.support.comparison.operations import EntryPoint, Step
from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.pb import kv_pb2
from twistedkv.pb import rpc_pb2 as pb

_PENDING_TIMEOUT_S = 300.0


class HarnessError(Exception):
    """The reference behaved unexpectedly, so the test has an error, and not the server that is tested."""


Falsify = Callable[[Message], None]


class FullClient:
    """All connections to one server.

    Args:
        server: a running one.
        falsify: changes what comes, to examine the comparison.
    """

    def __init__(self, server: ServerProcess, falsify: Falsify | None = None) -> None:
        self.server = server
        self.grpc = GrpcioClient(server)
        self._gateway = GatewayClient(server)
        self._falsify = falsify
        self._pool = ThreadPoolExecutor(16)
        self._waiting: list[GatewayClient] = []
        self.streams: dict[int, ResponseStream] = {}
        self.observers: dict[int, ResponseStream] = {}

    def send(self, step: Step) -> CallResult:
        """Make a unary call."""
        reply = (self.grpc if step.entry_point is EntryPoint.GRPC else self._gateway).call(step.request)
        self._change(reply.message)
        return reply

    def begin(self, step: Step) -> Future[CallResult]:
        """Make a unary call that may block."""
        if step.entry_point is EntryPoint.GRPC:
            return self._pool.submit(self.grpc.call, step.request, _PENDING_TIMEOUT_S)
        client = GatewayClient(self.server, _PENDING_TIMEOUT_S)
        self._waiting.append(client)
        return self._pool.submit(client.call, step.request)

    def watch(self, number: int) -> ResponseStream:
        """Return the gRPC watch stream with this number, which is opened if necessary."""
        stream = self.streams.get(number)
        if stream is None:
            stream = self.streams[number] = GrpcStream(self.grpc, WATCH, falsify=self._falsify)
        return stream

    def open_gateway(self, number: int, requests: Sequence[Message]) -> ResponseStream:
        """Open a watch stream over the gateway."""
        stream = self.streams[number] = GatewayStream(self.server, WATCH, requests, self._falsify)
        return stream

    def observe(self, number: int, entry_point: EntryPoint, request: Message) -> ResponseStream:
        """Observe an election."""
        stream = self.observers[number] = self._open(entry_point, OBSERVE, request)
        return stream

    def keep_alive(self, entry_point: EntryPoint, leases: Sequence[int]) -> ResponseStream:
        """Open a stream that renews these leases once and ends."""
        requests = [pb.LeaseKeepAliveRequest(ID=lease) for lease in leases]
        if entry_point is EntryPoint.GRPC:
            return GrpcStream(self.grpc, KEEP_ALIVE, requests, ends=True, falsify=self._falsify)
        return GatewayStream(self.server, KEEP_ALIVE, requests, self._falsify)

    def keys(self, prefix: bytes) -> list[kv_pb2.KeyValue]:
        """Return the keys under a prefix that ends in "/", oldest first."""
        request = pb.RangeRequest(key=prefix, range_end=prefix[:-1] + b"0", sort_target=pb.RangeRequest.CREATE)
        request.sort_order = pb.RangeRequest.ASCEND
        answer = self.grpc.call(request).message
        if not isinstance(answer, pb.RangeResponse):
            raise HarnessError(f"{self.server.label} does not read its keys")
        return list(answer.kvs)

    def close(self) -> None:
        """Cancel all streams and calls, and close the connections."""
        for stream in (*self.streams.values(), *self.observers.values()):
            stream.close()
        self.grpc.close()
        for client in self._waiting:
            client.abort()
        self._pool.shutdown()
        self._gateway.close()

    def _open(self, entry_point: EntryPoint, rpc: Rpc, request: Message) -> ResponseStream:
        if entry_point is EntryPoint.GRPC:
            return GrpcStream(self.grpc, rpc, [request], ends=True, falsify=self._falsify)
        return GatewayStream(self.server, rpc, [request], self._falsify)

    def _change(self, message: Message | None) -> None:
        if message is not None and self._falsify is not None:
            self._falsify(message)
