"""Single calls without Twisted, from a thread to a real client port."""

import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

from twisted.internet import reactor as trial_reactor  # noqa: TID251  the one that trial runs
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from tests.support.protocols.fakes import record_http1
from tests.support.security.pki import ensure_certificates
from twistedkv.cli.connections.oneshot import BlockingConnection
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.errors import Code, EmptyKeyError, RPCError
from twistedkv.pb.methods import COMPACT, PUT, RANGE
from twistedkv.pb.rpc_pb2 import CompactionRequest, PutRequest, RangeRequest
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.rpc import Call, CallPeer, MethodTable, ServerMethod
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.contexts import TLSConfig, client_context
from twistedkv.protocols.tls.layer import ServerContext

reactor: Any = trial_reactor
VALUE = bytes(range(256)) * 4096  # This value is larger than the flow control windows.


class BlockingTests(TestCase):
    timeout = 60

    def setUp(self) -> None:
        files = ensure_certificates(Path(self.mktemp()))
        self.waiting: list[Call] = []

        def answer(call: Call) -> None:
            value = RangeRequest.FromString(call.message).key
            call.reply(RANGE.response(kvs=[{"value": value}]).SerializeToString())

        handlers: list[tuple[Any, Callable[[Call], None]]] = [
            (RANGE, answer),
            (PUT, lambda call: call.fail(EmptyKeyError())),
            (COMPACT, self.waiting.append),
        ]
        table = MethodTable(ServerMethod(method, handler) for method, handler in handlers)

        def make_grpc(peer: CallPeer) -> GrpcServerConnection:
            return GrpcServerConnection(table, peer, HTTP2Limits(), 1 << 21, lambda error, path: None)

        port = HTTPPort(reactor, make_grpc, record_http1, WriteBatch(reactor))
        self.addCleanup(port.stop, 0.0)
        server = TLSConfig(str(files.server.certificate), str(files.server.key), str(files.ca.certificate))
        address: Any = port.listen("127.0.0.1", 0, ServerContext(server, reactor)).getHost()
        self.endpoint = Endpoint.parse(f"https://127.0.0.1:{address.port}")
        client = TLSConfig(str(files.client.certificate), str(files.client.key), str(files.ca.certificate))
        self.context = client_context(client)

    async def connected[T](self, use: Callable[[BlockingConnection], T]) -> T:
        """Call ``use`` with a connection, in a thread."""

        def run() -> T:
            with BlockingConnection(self.endpoint, self.context, 30.0) as connection:
                return use(connection)

        return await deferToThread(run)

    async def test_calls(self) -> None:
        """Several calls on one connection, also large ones."""

        def use(connection: BlockingConnection) -> list[bytes]:
            keys = (b"k", VALUE)
            return [connection.unary(RANGE, RangeRequest(key=key), 30.0).kvs[0].value for key in keys]

        self.assertTrue(await self.connected(use) == [b"k", VALUE])

    async def test_refusal(self) -> None:
        """A refusal is an exception of the class that has its text."""
        await self.assertFailure(
            self.ensured(lambda connection: connection.unary(PUT, PutRequest(), 30.0)), EmptyKeyError
        )

    async def test_no_answer(self) -> None:
        """A call ends when its time is over."""
        call = self.ensured(lambda connection: connection.unary(COMPACT, CompactionRequest(), 0.05))
        error = await self.assertFailure(call, RPCError)
        self.assertEqual(error.code, Code.DEADLINE_EXCEEDED)

    async def test_server_hangs_up(self) -> None:
        """A lost connection ends a call with UNAVAILABLE."""

        def use(connection: BlockingConnection) -> None:
            connection.unary(RANGE, RangeRequest(key=b"k"), 30.0)
            connection._socket.shutdown(2)
            connection.unary(RANGE, RangeRequest(key=b"k"), 30.0)

        error = await self.assertFailure(self.ensured(use), RPCError)
        self.assertEqual((error.code, error.text), (Code.UNAVAILABLE, "transport is closing"))

    def test_server_hangs(self) -> None:
        """A server that accepts the connection but does not respond counts as unreachable, so no call is sent to it."""
        with socket.create_server(("127.0.0.1", 0)) as paused:
            endpoint = Endpoint.parse(f"http://127.0.0.1:{paused.getsockname()[1]}")
            self.assertRaises(OSError, BlockingConnection, endpoint, None, 0.05)

    def ensured(self, use: Callable[[BlockingConnection], object]) -> Any:
        from twisted.internet.defer import Deferred

        return Deferred.fromCoroutine(self.connected(use))
