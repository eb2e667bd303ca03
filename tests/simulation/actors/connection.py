"""The connections of simulated clients: real HTTP/2 and gRPC, and real TLS if the port has it, without a socket."""

from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

from cryptography import x509
from google.protobuf.message import Message
from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Protocol

from tests.simulation.machines.machine import Machine
from tests.simulation.machines.tls import is_valid_at
from twistedkv.errors import Code, KVError, RPCError, error_of
from twistedkv.pb.methods import Method, StreamingKind
from twistedkv.protocols.grpc.client import ClientStream, GrpcClientConnection
from twistedkv.protocols.sockets.loopback import LoopbackTransport
from twistedkv.protocols.tls.contexts import CLIENT_ALPN, TLSConfig
from twistedkv.protocols.tls.issued import DER
from twistedkv.protocols.tls.layer import ClientContext, HandshakeLimiter, TLSTransport
from twistedkv.state.auth.store import ROOT

_GREETING_S = 1.0


class BaseConnection(Protocol):
    """One client's connection to one process, whatever protocol it speaks."""

    alpn: tuple[str, ...]

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.process = machine.process
        self.user: str | None = None  # if it has not come through the port
        self._clock = machine.world.clock
        self._socket: LoopbackTransport

    @classmethod
    def as_root(cls, machine: Machine) -> Self:
        """Connect like a program that embeds the member, which needs no login. The machine must serve clients."""
        plan = machine.world.plan
        # All connections of a user are one client. Without a user, each address is one.
        return cls.as_user(machine, ROOT if plan.users or plan.certificates or plan.hosts == 1 else "")

    @classmethod
    def as_user(cls, machine: Machine, user: str) -> Self:
        """Connect as the console does for a user who has signed in. The machine must serve clients."""
        connection = cls(machine)
        connection.open(connection, user)
        return connection

    @classmethod
    async def to_port(cls, machine: Machine, tls: TLSConfig | None) -> Self:
        """Connect through the port of a machine that serves clients.

        Args:
            tls: without a CA, any server is accepted.

        Raises:
            RPCError: the handshake has failed.
        """
        connection, clock = cls(machine), machine.world.clock
        if tls is None:
            connection.open(connection, None)
            return connection
        context = ClientContext(tls, clock, cls.alpn, verify=bool(tls.trusted_ca_file))
        wrap, shaken = context.wrap_for(machine.config.advertise_client_urls[0].host), Deferred[None]()
        layer = TLSTransport(connection, clock, wrap, HandshakeLimiter(), ready=shaken)
        connection.open(layer, None)
        try:
            await shaken
            await connection._accepted()
            connection._check_dates(tls, layer.certificate)
        except (OSError, ConnectionDone, TimeoutError) as error:
            connection.close()
            raise RPCError(Code.UNAVAILABLE, f"no connection: {error}") from error
        return connection

    async def _accepted(self) -> None:
        """Wait for the server's greeting, if the protocol has one. In TLS 1.3, a refusal follows the handshake."""

    def _check_dates(self, tls: TLSConfig, server_certificate: bytes) -> None:
        """Do what OpenSSL does on both sides."""
        if tls.trusted_ca_file and not is_valid_at(server_certificate, self._clock.wall_s()):
            raise ConnectionError("the server's certificate has wrong dates")
        if tls.cert_file:
            own = x509.load_pem_x509_certificate(Path(tls.cert_file).read_bytes()).public_bytes(DER)
            if not is_valid_at(own, self.machine.wall_s()):
                raise ConnectionError("the client's certificate has wrong dates")

    def open(self, outermost: Protocol, user: str | None) -> None:
        """Connect ``outermost``, which is this object or its TLS layer; without a user, through the port."""
        self.user = user
        self._socket = LoopbackTransport(self._clock, outermost)
        self.process.accept(self._socket, user)

    def close(self) -> None:
        """End the connection and its calls."""
        self._socket.loseConnection()

    def stop_reading(self) -> None:
        """Leave all that the member sends in the socket, until :meth:`read_on`."""
        self._socket.pauseProducing()

    def read_on(self) -> None:
        """Read again."""
        self._socket.resumeProducing()


class Connection(BaseConnection):
    """A connection of a gRPC client.

    Attributes:
        token: sent with each call, if there is one.
    """

    alpn = CLIENT_ALPN

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine)
        self.token = ""
        self._grpc = GrpcClientConnection()
        self._is_flushing = False
        self._greeted: Deferred[None] = Deferred()  # fires with the first frame of the server

    async def _accepted(self) -> None:
        await self._greeted.addTimeout(_GREETING_S, self._clock)

    @property
    def is_open(self) -> bool:
        """Whether new calls can be made."""
        return not (self._grpc.closing or self._grpc.is_leaving)

    def close(self) -> None:
        super().close()
        self._grpc.closing = True

    # --- calls ---------------------------------------------------------------------------------------

    async def ask(self, method: Method, request: Message, timeout_s: float) -> Any:
        """The response to one request; for a method with streams in both directions, the first one.

        Raises:
            KVError: the call has failed, or its outcome is unknown.
        """
        (response,) = await self.ask_for_all(method, request, timeout_s)
        return response

    def ask_for_all(self, method: Method, request: Message, timeout_s: float) -> Deferred[list[Any]]:
        """Fires with all messages of the response, or fails with a KVError."""
        answer: Deferred[list[Any]] = Deferred()
        messages: list[Any] = []

        def got(message: Any) -> None:
            messages.append(message)
            if method.kind is StreamingKind.BIDI:
                ended(None)

        def ended(error: KVError | None) -> None:
            self._clock.callLater(0, finish, error)  # not while the connection is in the middle of its work

        def finish(error: KVError | None) -> None:
            if answer.called:
                return
            if limit.active():
                limit.cancel()
            stream.cancel()
            if error is None and messages:
                answer.callback(messages)
            else:
                answer.errback(error or RPCError(Code.UNAVAILABLE, "the call has ended without an answer"))

        limit = self._clock.callLater(timeout_s, finish, RPCError(Code.DEADLINE_EXCEEDED, "the client has given up"))
        stream = self.stream(method, got, ended)
        stream.send(request.SerializeToString())
        if method.kind is not StreamingKind.BIDI:
            stream.half_close()
        return answer

    def stream(
        self, method: Method, on_message: Callable[[Any], None], on_end: Callable[[KVError | None], None]
    ) -> ClientStream:
        """Begin a call whose messages are passed to ``on_message``."""
        return self._grpc.open_stream(
            method.path,
            lambda message: on_message(method.response.FromString(message)),
            lambda code, text: on_end(error_of(Code(code), text) if code else None),
            [("token", self.token)] if self.token else [],
        )

    # --- called by the transport ---------------------------------------------------------------------

    def connectionMade(self) -> None:
        self._grpc.start(self._flush_soon)
        self._flush_soon()

    def dataReceived(self, data: bytes) -> None:
        self._grpc.receive(data)
        if not self._greeted.called:
            self._greeted.callback(None)
        self._flush_soon()

    def connectionLost(self, reason: object = None) -> None:
        self._grpc.lost()

    def _flush_soon(self) -> None:
        if not self._is_flushing:
            self._is_flushing = True
            self._clock.callLater(0, self._flush)

    def _flush(self) -> None:
        self._is_flushing = False
        output = self._grpc.take_output()
        if output:
            self.transport.write(output)
        if self._grpc.closing:
            self.transport.loseConnection()
