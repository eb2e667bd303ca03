"""Servers in memory for tests of clients. All have the same state, like those of a cluster that is always in step."""

from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from math import ceil
from random import Random
from typing import Any

from twisted.internet.base import DelayedCall
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import LogLevel, capturedLogs
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember, methods_for_keys
from tests.support.protocols.fakes import Wire
from tests.support.sortedclock import SortedClock
from twistedkv.api.http.site import HTTPSite
from twistedkv.client.transport import channel as channels
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.errors import NotForLearnerError
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.httpserver import HTTP1Server
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.rpc import Call, CallPeer, MethodTable, ServerMethod
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.layer import ServerContext

_STEP_S = 0.05


class _Reactor(MemoryReactorClock, SortedClock):
    """Refuses negative delays, as real reactors do."""

    def callLater(self, when: float, what: Callable[..., object], *args: object, **kwargs: object) -> DelayedCall:
        assert when >= 0, when
        return super().callLater(when, what, *args, **kwargs)


class MemoryCluster:
    """Servers with ports 1, 2, … that clients of :attr:`reactor` can connect to."""

    def __init__(self) -> None:
        self.reactor = _Reactor()
        self.member = ServingMember(clock=self.reactor)
        self.methods = {method.path: method for method in methods_for_keys(self.member.member)}
        self.down: set[int] = set()  # ports that refuse connections
        self.dropping: set[int] = set()  # ports that neither accept nor refuse connections
        self.silent: set[int] = set()  # ports whose connections transfer nothing
        self.learners: set[int] = set()  # ports that refuse all calls on new connections, as learners do
        self.accepted: list[int] = []  # the port of each connection
        self.tls: ServerContext | None = None  # for new connections
        self._ports: dict[int, HTTPPort] = {}
        self._wires: list[tuple[int, Wire]] = []

    def replace(self, method: ServerMethod) -> None:
        """Let a test answer a method. Counts for new connections."""
        self.methods[method.path] = method

    def require_login(self) -> None:
        """Enable authentication, and serve all methods with their checks. Counts for new connections."""
        self.member.enable_auth()
        self.methods = dict(self.member.table.by_path)

    def send(self, port: int, data: bytes) -> None:
        """Let the clients of a server receive bytes that the server has not written."""
        for connected, wire in self._wires:
            if connected == port:
                wire.client.protocol.dataReceived(data)

    def disconnect(self, port: int) -> None:
        """Cut all connections to a server, which accepts new ones."""
        for connected, wire in self._wires:
            if connected == port:
                wire.server.abortConnection()
        self.pump()

    def shut_down(self, port: int) -> None:
        """Refuse new connections and new calls, and let those in progress end."""
        self.down.add(port)
        self._ports.pop(port).stop()
        self.pump()

    def stop(self, port: int) -> None:
        """Cut all connections to a server, and refuse new ones."""
        self.down.add(port)
        self.disconnect(port)

    def pump(self) -> None:
        """Accept new connections, and transfer data until all are idle."""
        while self.step(Wire.pump) or self.reactor.tcpClients:
            pass

    def step(self, transfer: Callable[[Wire], bool] = Wire.step) -> bool:
        """Accept new connections, and transfer data once. Returns whether there was any."""
        for _, port, factory, _, _ in self._dialled():
            if port in self.down:
                factory.clientConnectionFailed(None, Failure(ConnectionRefusedError()))
            elif port not in self.dropping:
                self.accepted.append(port)
                self._wires.append((port, Wire(self.reactor, factory.buildProtocol(None), self._serve(port))))
        self.reactor.advance(0)
        moved = False
        self._wires = [(port, wire) for port, wire in self._wires if wire.client.connected or wire.server.connected]
        for port, wire in self._wires:
            moved |= port not in self.silent and transfer(wire)
        return moved

    def advance(self, seconds: float) -> None:
        """Let time pass, and transfer what is sent meanwhile."""
        end_s = self.reactor.seconds() + seconds
        self.pump()
        while self.reactor.seconds() < end_s:
            step_s = min(_STEP_S, end_s - self.reactor.seconds())
            is_due = self.reactor.next_due_s() <= self.reactor.seconds() + step_s
            self.reactor.advance(step_s)
            if is_due:  # otherwise the connections are still idle
                self.pump()

    def suspend_clients(self, seconds: float) -> None:
        """Let time pass without running any timer. Only the leader's lease clock does not see a pause."""
        steps = ceil(seconds / _STEP_S)
        for _ in range(steps):
            self.reactor.rightNow += seconds / steps
            self.member.member.requests.leases.tick()

    def close(self) -> None:
        """Stop all servers for good."""
        self.member.stop()
        for port in self._ports.values():
            port.stop()
        self.pump()

    def _dialled(self) -> list[Any]:
        dialled, self.reactor.tcpClients = self.reactor.tcpClients, []
        return dialled

    def _serve(self, port: int) -> Any:
        def make_grpc(peer: CallPeer) -> GrpcServerConnection:
            methods = list(self.methods.values())
            if port in self.learners:
                methods = [ServerMethod(each, _refuse_as_learner) for each in methods]
            return GrpcServerConnection(MethodTable(methods), peer, HTTP2Limits(), 1 << 20, self._failed)

        if port not in self._ports:
            write_batch = WriteBatch(self.reactor)
            http1 = HTTP1Server(self.reactor, HTTPSite(None, float), write_batch)
            self._ports[port] = HTTPPort(self.reactor, make_grpc, http1.connection, write_batch)
        return self._ports[port].build(self.tls)

    @staticmethod
    def _failed(error: BaseException, path: str) -> None:
        raise AssertionError(path) from error


def _refuse_as_learner(call: Call) -> None:
    raise NotForLearnerError


class MemoryClusterCase(SynchronousTestCase):
    """Tests with a client and servers in memory. Nothing may be left on the clock when both have ended."""

    def setUp(self) -> None:
        self.cluster = MemoryCluster()
        self.member = self.cluster.member
        self.channels: list[Channel] = []
        random = Random(0)  # All channels of a test share it, so their jitter differs, and is the same in each run.
        self.patch(channels, "SystemRandom", lambda: random)
        self._background: list[Deferred[Any]] = []

    def tearDown(self) -> None:
        self.cluster.silent.clear()
        for running in self._background:
            running.addErrback(lambda failure: None)  # a test that expects an error has looked at it
            running.cancel()
        for channel in self.channels:
            self.run_now(channel.close())
        self.cluster.close()
        self.assertEqual([str(call) for call in self.cluster.reactor.getDelayedCalls()], [])

    def channel(self, *ports: int, **options: Any) -> Channel:
        """A channel to these servers; without ports, to the first one."""
        endpoints = [Endpoint.parse(f"127.0.0.1:{port}") for port in ports or (1,)]
        channel = Channel(endpoints, self.cluster.reactor, **options)
        self.channels.append(channel)
        return channel

    def begin[T](self, work: Coroutine[Any, Any, T] | Deferred[T]) -> Deferred[T]:
        """Start ``work``, and carry it on as far as it gets without time passing."""
        running = ensureDeferred(work)
        self.cluster.pump()
        return running

    def background[T](self, work: Coroutine[Any, Any, T] | Deferred[T]) -> Deferred[T]:
        """Like :meth:`begin`, for work that ends with the test if not before."""
        running = self.begin(work)
        self._background.append(running)
        return running

    @contextmanager
    def one_warning(self) -> Iterator[None]:
        """Check that the client logs exactly one warning during the block."""
        with capturedLogs() as events:
            yield
        levels = [event["log_level"] for event in events if event["log_namespace"].startswith("twistedkv.client.")]
        self.assertEqual(levels.count(LogLevel.warn), 1)

    def run_now[T](self, work: Coroutine[Any, Any, T] | Deferred[T]) -> T:
        """The result of ``work``, which needs no time to pass."""
        result: T = self.successResultOf(self.begin(work))
        return result
