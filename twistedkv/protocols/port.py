"""The ports for clients and peers: accept connections, detect their protocol, and close them when the server stops.

HTTP/2, which gRPC uses, and HTTP/1.1 share the client port; peers use only HTTP/1.1. With TLS, ALPN selects the
protocol. In plaintext, and without ALPN, the first bytes tell (etcd does the same with cmux,
``server/embed/serve.go``). Whatever is not HTTP/2 goes to HTTP/1.1, which answers unknown methods and malformed
requests. A client's connection that sends nothing within ten seconds is closed without a response.
"""

import socket
import sys
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from enum import IntEnum
from errno import ECONNREFUSED
from functools import cache, partial
from math import inf
from pathlib import Path
from typing import Any, Final

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.interfaces import (
    IAddress,
    IDelayedCall,
    IHalfCloseableProtocol,
    IListeningPort,
    IPushProducer,
    IReactorFDSet,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.config.memory import FULL_BUFFERS_BYTES
from twistedkv.config.memoryaccount import MemoryAccount, Part
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http2.frames import DEFAULT_WINDOW_BYTES, PREFACE, ErrorCode
from twistedkv.protocols.http2.limits import CALL_BYTES, HTTP2Limits
from twistedkv.protocols.httpserver import HTTP1Connection
from twistedkv.protocols.limitlog import CLOSED_CONNECTION, LimitLog
from twistedkv.protocols.memory import ResponseMemory
from twistedkv.protocols.porttimers import PortTimers
from twistedkv.protocols.requestturns import LARGE_BYTES, STEP_BYTES, RequestSizes, RequestTurns
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.sockets.descriptors import has_spare_descriptor, usable_descriptors
from twistedkv.protocols.sockets.poller import SUPPORTED, Poller
from twistedkv.protocols.sockets.readiness import has_input, limit_input
from twistedkv.protocols.sockets.sharedport import listen_tcp
from twistedkv.protocols.sockets.staleevents import skip_pending_events
from twistedkv.protocols.sockets.transport import READ_BYTES, DirectTransport, ProtocolFactory
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.detector import TLSDetector
from twistedkv.protocols.tls.handshakes import (
    MAX_PENDING_HANDSHAKES,
    HandshakeLimiter,
)
from twistedkv.protocols.tls.layer import OVERDUE_CHECK_S, ServerContext, TLSTransport
from twistedkv.protocols.tls.refusals import HTTP1_REFUSAL
from twistedkv.protocols.tls.revocation import RevocationWatch
from twistedkv.scheduling.fairness import ConnectionClient, client_of
from twistedkv.scheduling.reactor import Reactor
from twistedkv.scheduling.transitions import Transitions

# A client must send data within this time after it was accepted, or after the TLS handshake.
SILENCE_TIMEOUT_S: Final = 10.0
# Calls in progress get only this long to finish, because a standby waits for this process to end.
STOP_TIMEOUT_S: Final = 1.0
BACKLOG: Final = MAX_PENDING_HANDSHAKES  # The kernel lowers this to net.core.somaxconn.
MIN_CONNECTIONS: Final = 16  # These may use reserved descriptors, as an embedding program may have taken all others.
MAX_CONNECTIONS: Final = 65_536  # The limit for one port. Further connections are closed at once.
CONNECTION_BYTES: Final = 6 << 10  # The memory of a connection. HTTP/2 doubles it.
TLS_BYTES: Final = 38 << 10  # TLS adds this much, from the handshake on,
TLS_BUFFER_BYTES: Final = 96 << 10  # and this much if it has large buffers.
SOCKET_BYTES: Final = 192 << 10  # The socket of an HTTP/1.1 upload that waits. A cgroup counts it.
WIDE_WINDOWS: Final = 32  # See HTTPPort.

_log = Logger()


class PortState(IntEnum):
    """What an :class:`HTTPPort` is doing."""

    LISTENING = 0
    CLOSING = 1  # The listeners are being closed.
    DRAINING = 2  # All connections were asked to end.
    CLOSED = 3


TRANSITIONS: Final = {
    PortState.LISTENING: Transitions(PortState.CLOSING),
    PortState.CLOSING: Transitions(PortState.DRAINING),
    PortState.DRAINING: Transitions(PortState.CLOSED),
}


@implementer(IPushProducer, IHalfCloseableProtocol)
class AcceptedConnection(Protocol):
    """One accepted connection. Its first bytes decide whether it uses HTTP/2 or HTTP/1.1."""

    transport: Any  # This is a DirectTransport.
    sender: ConnectionClient  # This is the transport's sender.
    _call_peer: CallPeer  # This is set when the protocol is known.
    _is_paused = False  # Whether its large requests wait for their turn.
    _is_lost = False
    _has_large_requests = False  # Whether it had any when it was last counted.

    def __init__(self, port: HTTPPort, client: CallPeer | None = None) -> None:
        self._port = port
        self._client = client  # If this is None, the transport says who the client is.
        self._write_batch = port.write_batch
        self._contention = port.write_batch.slicer.contention
        self._timers = port.timers
        self._seconds = port.reactor.seconds
        self.accepted_s = self._seconds()
        self._counted_above_bytes = STEP_BYTES  # The size of the requests at which they are counted again.
        self._opening = b""  # The first bytes, until the protocol is known.
        self._timeout: IDelayedCall | None = None
        self._grpc: GrpcServerConnection | None = None
        self._http1: HTTP1Connection | None = None
        self._blocked = False  # Whether the peer has stopped reading.
        self._was_blocked = False  # This stays set until the HTTP/2 protocol is told that the peer reads again.

    def connectionMade(self) -> None:
        self.sender = self.transport.sender
        self.transport.read_bytes = self._port.first_read_bytes
        if isinstance(self.transport.getPeer(), IPv4Address | IPv6Address):
            self.transport.setTcpNoDelay(True)
        if self._port.grpc_factory is None:
            self._open_http1()
        else:
            self._timeout = self._port.reactor.callLater(SILENCE_TIMEOUT_S, self._timed_out)

    def dataReceived(self, data: bytes) -> None:
        grpc = self._grpc
        if grpc is not None:
            with self._write_batch:
                grpc.receive(data, self._seconds())
                self._write_batch.mark(self)
            if self.sender.client != self._contention.last:
                self._contention.note(self.sender.client)
            if not grpc.idle or grpc.unparsed_bytes:
                self._timers.watch_deadline(grpc.next_deadline_s)
                if grpc.request_bytes > self._counted_above_bytes:
                    self._count_requests()
            if grpc.owes_ack:
                self._timers.owe_ack(self)
            if grpc.held:
                self.transport.pauseProducing()
                self._timers.hold(self)
        elif self._http1 is not None:
            with self._write_batch:
                self._http1.dataReceived(data)
            if self.sender.client != self._contention.last and self._port.is_for_clients:
                self._contention.note(self.sender.client)
            if self._http1.buffered_bytes > self._counted_above_bytes:
                self._count_requests()
        else:
            self._open(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._cancel_timeout()
        self._is_lost = True
        self._port.request_turns.forget(self)
        self._port.responses.share_of(self, 0, is_busy=False)
        if self._grpc is not None:
            self._timers.remove(self)
            with self._write_batch:  # Cancelling calls may cause output on other connections.
                self._grpc.lost()
        elif self._http1 is not None:
            self._http1.connectionLost(reason)
            self.sender.notify()

    @property
    def is_open(self) -> bool:
        """Whether the protocol is known."""
        return self._grpc is not None or self._http1 is not None

    @property
    def workload(self) -> str:
        """See :attr:`CallPeer.workload`. It is empty until the protocol is known."""
        return str((self._client or self.transport).workload) if self.is_open else ""

    @property
    def is_of_go(self) -> bool:
        """Whether the client has made a call with Go's gRPC library."""
        return self._grpc is not None and b"grpc-go/" in self._grpc.user_agent

    @property
    def authority(self) -> bytes:
        """The host and port that a gRPC client has dialed, in lower case."""
        return b"" if self._grpc is None else self._grpc.authority.lower()

    @property
    def has_endless_call(self) -> bool:
        """Whether the client has a call that it would continue at another member, such as a watch."""
        return self._grpc is not None and self._grpc.has_endless_call

    @property
    def blocked_bytes(self) -> int:
        """See :class:`~twistedkv.protocols.memory.BufferedConnection`."""
        protocol = self._grpc or self._http1
        return 0 if protocol is None else protocol.blocked_bytes

    @property
    def sent_bytes(self) -> int:
        """See :class:`~twistedkv.protocols.memory.BufferedConnection`."""
        protocol = self._grpc or self._http1
        return 0 if protocol is None else protocol.sent_bytes

    @property
    def has_too_much_unread(self) -> bool:
        """See :class:`~twistedkv.protocols.memory.BufferedConnection`."""
        return self._grpc is not None and self._grpc.has_too_much_unread

    @property
    def wants_turn(self) -> bool:
        """See :class:`~twistedkv.protocols.requestturns.SendingConnection`."""
        if self._http1 is not None:
            return self._http1.request_bytes > STEP_BYTES and not self._http1.is_responding
        return self._grpc is not None and self._grpc.wants_credit

    @property
    def is_served(self) -> bool:
        """See :class:`~twistedkv.protocols.requestturns.SendingConnection`."""
        if self._http1 is not None:
            return self._http1.is_responding and not self._http1.blocked_bytes
        return self._grpc is not None and self._grpc.served_bytes > 0

    @property
    def has_input(self) -> bool:
        """See :class:`~twistedkv.protocols.requestturns.SendingConnection`."""
        return has_input(self.transport.transport)

    def measure_requests(self) -> RequestSizes:
        """See :class:`~twistedkv.protocols.requestturns.SendingConnection`."""
        if (grpc := self._grpc) is not None:
            held_bytes, complete_bytes = grpc.held_bytes + grpc.unparsed_bytes, grpc.complete_bytes
            promised_bytes = grpc.requests.used_bytes - complete_bytes
            sizes = RequestSizes(CALL_BYTES * len(grpc.streams), held_bytes, complete_bytes, promised_bytes)
        else:
            assert self._http1 is not None
            size_bytes = self._http1.buffered_bytes
            sizes = RequestSizes(complete=size_bytes) if self._http1.is_responding else RequestSizes(held=size_bytes)
            if self._port.counts_sockets and self.wants_turn and self.has_input:
                sizes = sizes._replace(socket=SOCKET_BYTES)
        self._counted_above_bytes = sizes.used - sizes.socket + STEP_BYTES
        self._has_large_requests = sizes.data > LARGE_BYTES
        return sizes

    def limit_requests(self, size_bytes: int) -> None:
        """See :class:`~twistedkv.protocols.requestturns.SendingConnection`."""
        was_paused, self._is_paused = self._is_paused, not size_bytes
        if self._http1 is not None:
            self.transport.read_bytes = READ_BYTES if self._http1.request_bytes else self._port.first_read_bytes
            if self._is_paused or was_paused:
                self._http1.pause_reading(self._is_paused)
            if self._is_paused and not was_paused and self._port.counts_sockets:
                limit_input(self.transport.transport, SOCKET_BYTES // 2)  # What it has received already may be more.
        elif self._grpc is not None:
            self._grpc.is_paused = self._is_paused
            if size_bytes:
                self._grpc.share_bytes = min(size_bytes, self._grpc.limits.request_bytes)
                if was_paused:
                    self._write_batch.mark(self)

    def limit_calls(self, size_bytes: int) -> None:
        """See :class:`~twistedkv.protocols.requestturns.SendingConnection`."""
        if self._grpc is not None:
            self._grpc.limit_calls(size_bytes)

    def shed(self, size_bytes: int, limit: str) -> None:
        """See :class:`~twistedkv.protocols.requestturns.SendingConnection`."""
        with self._write_batch:
            if self._grpc is not None:
                self._grpc.shed(size_bytes, limit)
            elif self._http1 is not None:
                self._http1.shed(limit)

    def close_at_limit(self, limit: str, reason: str) -> None:
        """See :class:`~twistedkv.protocols.memory.BufferedConnection`."""
        self._call_peer.report(limit, CLOSED_CONNECTION, reason)
        self.abort()

    def _count_requests(self) -> None:
        if not self._is_lost:
            self._port.request_turns.count(self)

    def resume(self) -> None:
        """Process the data that was held back, and resume reading unless the limit is reached again."""
        grpc = self._grpc
        assert grpc is not None
        grpc.resume(self._seconds())
        grpc.send_owed_ack()
        self._write_batch.mark(self)
        self._timers.watch_deadline(grpc.next_deadline_s)
        if grpc.held:
            self._timers.hold(self)
        else:
            self.transport.resumeProducing()

    # --- detecting the protocol --------------------------------------------------------------------------------------

    def _open(self, data: bytes) -> None:
        opening = self._opening + data
        negotiated = self.transport.negotiatedProtocol
        if negotiated != b"http/1.1" and len(opening) < len(PREFACE) and PREFACE.startswith(opening):
            self._opening = opening  # The preface is incomplete, so wait for more.
            return
        self._opening = b""
        self._cancel_timeout()
        if negotiated == b"h2" or (negotiated is None and opening.startswith(PREFACE)):
            self._open_grpc(opening)
        else:
            self._open_http1()
            self.dataReceived(opening)
        if self._port.stopping:
            with self._write_batch:
                self.go_away()

    def _open_grpc(self, opening: bytes) -> None:
        assert self._port.grpc_factory is not None
        grpc = self._grpc = self._port.grpc_factory(self._peer())
        self.transport.read_bytes = READ_BYTES
        if len(self._timers.connections) >= self._port.wide_windows:
            grpc.limits = _with_default_window(grpc.limits)
        grpc.run_in_slices = self._write_batch.slicer.run
        self._limit_responses(grpc)
        self._timers.add(self)
        self.transport.registerProducer(self, True)
        grpc.start(on_output=partial(self._write_batch.mark, self))
        self.dataReceived(opening)
        self._timers.watch_keepalive(self.keep_alive(self._seconds()))

    def _open_http1(self) -> None:
        self._http1 = self._port.http1_factory(self._peer())
        self._http1.on_answered = self._count_requests
        self._http1.makeConnection(self.transport)

    def _peer(self) -> CallPeer:
        peer = self._client or self._peer_of_transport()
        self.sender.client = peer.client
        self._call_peer = peer._replace(sender=self.sender, limits=self._port.limits)
        return self._call_peer

    def _peer_of_transport(self) -> CallPeer:
        address = self.transport.getPeer()
        host, port = (address.host, address.port) if isinstance(address, IPv4Address | IPv6Address) else ("", 0)
        transport = self.transport
        if transport.workload:
            return CallPeer(host, port, common_name=None, secure=True, workload=transport.workload)
        name, certificate = transport.common_name, transport.certificate
        return CallPeer(host, port, name, transport.secure, "", transport.lacks_certificate, certificate)

    def _timed_out(self) -> None:
        self._timeout = None
        if not self._opening and has_input(self.transport.transport):  # The member is late, and not the client.
            self._timeout = self._port.reactor.callLater(OVERDUE_CHECK_S, self._timed_out)
        else:
            self._disconnect("no data received")

    def _disconnect(self, reason: str) -> None:
        if self._port.handshakes.may_log(reason, self._seconds()):
            _log.info("closing the connection from {peer}: {reason}", peer=self.transport.getPeer(), reason=reason)
        self.abort()

    def _cancel_timeout(self) -> None:
        if self._timeout is not None:
            self._timeout.cancel()
            self._timeout = None

    # --- output of HTTP/2 --------------------------------------------------------------------------------------------

    def flush(self) -> None:
        """Send pending output. While the peer does not read, it stays in the HTTP/2 protocol, which limits its size."""
        grpc = self._grpc
        if grpc is None or (self._blocked and not grpc.closing):
            return
        if self._was_blocked and not self._blocked:
            self._was_blocked = False
            grpc.resume_output()
        output = self._take_admitted(grpc) if grpc.is_sharing else grpc.take_output()
        if output:
            self.transport.write(output)
        if grpc.closing:
            error, grpc.error = grpc.error, None
            if error is not None and error[0] is ErrorCode.ENHANCE_YOUR_CALM:
                self._call_peer.report("http2", CLOSED_CONNECTION, error[1])
            self.transport.unregisterProducer()
            self.transport.lose_gently()  # The peer must be able to read the GOAWAY, which has the reason.

    def _take_admitted(self, grpc: GrpcServerConnection) -> bytes:
        """Take the output of a connection whose calls may be waiting for their turn."""
        self._limit_responses(grpc)
        if is_waiting := bool(grpc.requests.waiting):
            self._count_requests()
        output = grpc.take_output()
        if is_waiting or (self._has_large_requests and grpc.request_bytes + STEP_BYTES < self._counted_above_bytes):
            self._count_requests()
        self._limit_responses(grpc)
        self._timers.watch_deadline(min(grpc.check_s, grpc.reminder_s))
        return output

    def _limit_responses(self, grpc: GrpcServerConnection) -> None:
        grpc.limit_responses(self._port.responses.share_of(self, grpc.reserved_bytes, is_busy=grpc.uses_room))

    def abort(self) -> None:
        self.transport.abortConnection()

    def pauseProducing(self) -> None:
        self._blocked = self._was_blocked = True
        if self._grpc is not None:
            self._grpc.pause_output()

    def resumeProducing(self) -> None:
        self._blocked = False
        self._write_batch.enqueue(self)

    def stopProducing(self) -> None:
        """The connection is lost; :meth:`connectionLost` follows."""

    # --- timeouts and closing ----------------------------------------------------------------------------------------

    def expire(self, now_s: float) -> float:
        """Check the deadlines of calls and of closing; returns when to check again."""
        assert self._grpc is not None
        self._grpc.expire(now_s)
        return min(self._grpc.next_deadline_s, self._grpc.check_s, self._grpc.reminder_s)

    def send_owed_ack(self) -> None:
        """Answer a ping that no output has followed."""
        assert self._grpc is not None
        self._grpc.send_owed_ack()

    def keep_alive(self, now_s: float) -> float:
        """Ping a silent client, or disconnect it if it did not answer; returns when to check again."""
        due_s = inf if self._grpc is None else self._grpc.keep_alive(now_s)
        if due_s is not None:
            return due_s
        self._disconnect("no answer to a keepalive ping")
        return inf

    def readConnectionLost(self) -> None:
        """The client has sent TLS's close_notify, and may wait for ours."""
        self.go_away()

    def writeConnectionLost(self) -> None:
        """Not called: we do not close only our side."""

    def go_away(self) -> None:
        """Close when all open calls have ended."""
        if self._grpc is not None:
            self._grpc.go_away()
            self._timers.watch_deadline(self._grpc.next_deadline_s)
            self._write_batch.mark(self)
        elif self._http1 is not None:
            self._http1.go_away()
        else:
            self.transport.abortConnection()

    def end_endless_calls(self, *, close: bool = False) -> None:
        """End watches and similar calls as a stop does. With ``close``, close when the other calls have ended."""
        if self._grpc is not None and self.has_endless_call:  # The calls may have ended since the handover began.
            with self._write_batch:
                if close:
                    self.go_away()
                else:
                    self._grpc.end_endless_calls()

    def interrupt_calls(self) -> None:
        """End the open gRPC calls with a status that says that the server has stopped."""
        if self._grpc is not None:
            self._grpc.interrupt_calls()
            self._write_batch.mark(self)


class HTTPPort:
    """Listens for clients or peers, and keeps track of their connections.

    Args:
        reactor: provides sockets and timers.
        grpc_factory: creates the protocol of an HTTP/2 connection, for gRPC and plain HTTP; None: refuse HTTP/2.
        http1_factory: creates the protocol of an HTTP/1.1 connection.
        write_batch: flushes connections; shared with the code that responds to calls.
        outgoing: other connections that are closed if their certificate is revoked.
        http1_refusal: the response to the holder of a revoked key.
        account: the memory of the member; by default, there is no limit.
        limits: where to report the limits that clients reach; by default, a new one.
        admits_all: accept connections even if the account has no room for them, or few descriptors are left.

    Attributes:
        first_read_bytes: how much of an HTTP/1.1 request is read before it may have to wait.
        wide_windows: with this many HTTP/2 connections, further ones get only the protocol's default window. That
            bounds what they can send without credit, and costs a larger request one round trip.
    """

    def __init__(
        self,
        reactor: Reactor,
        grpc_factory: Callable[[CallPeer], GrpcServerConnection] | None,
        http1_factory: Callable[[CallPeer], HTTP1Connection],
        write_batch: WriteBatch,
        outgoing: Collection[DirectTransport] = (),
        http1_refusal: bytes = HTTP1_REFUSAL,
        account: MemoryAccount | None = None,
        limits: LimitLog | None = None,
        admits_all: bool = False,
    ) -> None:
        self.limits = limits or LimitLog(reactor.seconds, _log.warn)
        self.reactor = reactor
        self.grpc_factory = grpc_factory
        self.http1_factory = http1_factory
        # Only clients take turns. The connections of other members never wait for one.
        self.is_for_clients = grpc_factory is not None
        self.write_batch = write_batch
        self._outgoing = outgoing
        self._http1_refusal = http1_refusal
        self.timers = PortTimers(reactor, write_batch)
        self._account = account = account or MemoryAccount()
        memory = account.limit
        self.first_read_bytes = memory.scaled(READ_BYTES)
        self.wide_windows = WIDE_WINDOWS if memory.hard.size_bytes >= FULL_BUFFERS_BYTES else 0
        self.counts_sockets = memory.hard.cgroup is not None
        self._admits_all = admits_all
        self.request_turns = RequestTurns(reactor, account)
        self._state = PortState.LISTENING
        self.handshakes = (
            HandshakeLimiter.for_clients(
                write_batch.slicer, usable_descriptors(MAX_CONNECTIONS), lambda: len(self._open), memory.hard.size_bytes
            )
            if self.is_for_clients
            else HandshakeLimiter()
        )
        can_poll = SUPPORTED and IReactorFDSet.providedBy(reactor)
        self._poller = Poller(reactor, write_batch, takes_turns=self.is_for_clients) if can_poll else None
        self._listeners: list[IListeningPort] = []
        self._revocations: list[RevocationWatch] = []
        self._open: dict[DirectTransport | TLSDetector, AcceptedConnection] = {}
        self._tls_count = 0  # How many of them use TLS.
        self._grown: set[TLSTransport] = set()
        self.responses = ResponseMemory(reactor, self._open.values, account)
        self._account_ends = [
            account.add(Part.CONNECTIONS, self._connection_bytes),
            account.add(Part.REQUESTS, lambda: self.request_turns.size_bytes),
            account.add(Part.RESPONSES, self.responses.size_bytes),
        ]
        self._stopped: Deferred[None] = Deferred()
        self._deadline: IDelayedCall | None = None

    def listen(
        self, host: str, port: int, context: ServerContext | None, *, plaintext: bool = False, shared: bool = False
    ) -> IListeningPort:
        """Listen on one address, with TLS if there is a ``context``.

        Args:
            plaintext: accept plaintext as well as TLS.
            shared: see :func:`~twistedkv.protocols.sockets.sharedport.listen_tcp`.

        Raises:
            CertificateError: the certificate files cannot be used.
            twisted.internet.error.CannotListenError: the address is in use.
        """
        factory = self._factory(context, plaintext)
        listener = listen_tcp(self.reactor, port, factory, BACKLOG, host, shared)
        self._listeners.append(listener)
        return listener

    def listen_on_socket(self, path: str, context: ServerContext | None, *, plaintext: bool = False) -> IListeningPort:
        """Listen on a Unix domain socket that only this user can open; see :meth:`listen`.

        A socket that was left by a killed server is replaced.
        """
        factory = self._factory(context, plaintext)
        _remove_stale_socket(path)
        listener: IListeningPort = self.reactor.listenUNIX(path, factory, BACKLOG, mode=0o600)
        skip_pending_events(listener)
        self._listeners.append(listener)
        return listener

    def replace_protocols(
        self,
        grpc_factory: Callable[[CallPeer], GrpcServerConnection],
        http1_factory: Callable[[CallPeer], HTTP1Connection],
    ) -> None:
        """Use these factories for new connections, and ask the connected clients to reconnect. Listeners stay open."""
        self.grpc_factory = grpc_factory
        self.http1_factory = http1_factory
        with self.write_batch:
            for connection in list(self._open.values()):
                if connection.is_open:
                    connection.go_away()

    def _factory(self, context: ServerContext | None, plaintext: bool) -> ProtocolFactory:
        """Read the certificates, watch the revocation list if there is one, and prepare for connections."""
        if context is not None and context.current() and (context.config.crl_file or context.config.revoked_file):
            watch = RevocationWatch(context, self._tls_connections, self.reactor, self.write_batch.slicer)
            watch.startService()
            self._revocations.append(watch)
        return ProtocolFactory(partial(self._accept, context, plaintext), self._refused)

    def _tls_connections(self) -> list[TLSTransport]:
        return [transport for transport in (*self._open, *self._outgoing) if isinstance(transport, TLSTransport)]

    def _accept(self, context: ServerContext | None, plaintext: bool) -> DirectTransport | TLSDetector | None:
        if self._state > PortState.CLOSING or len(self._open) >= MAX_CONNECTIONS or self._lacks_descriptors():
            return None
        size_bytes = CONNECTION_BYTES if context is None else CONNECTION_BYTES + TLS_BYTES
        if not (self._admits_all or self._account.admits(Part.CONNECTIONS, size_bytes)):
            return None
        self.responses.start()
        return self._build_either(context) if plaintext and context is not None else self.build(context)

    def _lacks_descriptors(self) -> bool:
        is_limited = self.is_for_clients and not self._admits_all and len(self._open) >= MIN_CONNECTIONS
        return is_limited and not has_spare_descriptor()

    def _may_grow(self, transport: TLSTransport) -> bool:
        """Large buffers of TLS make large messages faster, but get only a small part of the memory."""
        if transport in self._open and len(self._grown) * TLS_BUFFER_BYTES < self._account.room_bytes // 64:
            self._grown.add(transport)
        return transport in self._grown

    def _connection_bytes(self) -> int:
        tls_bytes = self._tls_count * TLS_BYTES + len(self._grown) * TLS_BUFFER_BYTES
        return (len(self._open) + len(self.timers.connections)) * CONNECTION_BYTES + tls_bytes

    def _refused(self, address: IAddress | None) -> None:
        if self.stopping:
            return
        client = client_of("", None, getattr(address, "host", ""))
        if self._lacks_descriptors():
            reason = (
                f"the port has {len(self._open)} connections, and the limit of {usable_descriptors(sys.maxsize)} open "
                "files has no room for more; see tkv help troubleshooting open files"
            )
            self.limits.report("open_files", CLOSED_CONNECTION, client, reason)
        else:
            cause = "" if len(self._open) >= MAX_CONNECTIONS else f", and {self._account.limit} has no room for more"
            reason = f"the port has {len(self._open)} connections{cause}"
            self.limits.report("connections", CLOSED_CONNECTION, client, reason)

    def build(self, context: ServerContext | None, client: CallPeer | None = None) -> DirectTransport:
        """Create the transport and protocol of a new connection.

        Args:
            client: the other end, if it is in this process. With None, the transport says who it is.
        """
        connection = AcceptedConnection(self, client)
        transport: DirectTransport
        if context is None:
            transport = DirectTransport(connection, self.reactor, self._closed, self._poller)
        else:
            self._tls_count += 1
            transport = TLSTransport(
                connection,
                self.reactor,
                context.wrap,
                self.handshakes,
                self._closed,
                poller=self._poller,
                http1_refusal=self._http1_refusal,
            )
            transport.may_grow = self._may_grow
        self._open[transport] = connection
        return transport

    def _build_either(self, context: ServerContext) -> TLSDetector:
        """Create the protocol of a connection that may use TLS or plaintext."""

        def choose(detector: TLSDetector, secure: bool) -> DirectTransport:
            del self._open[detector]
            return self.build(context if secure else None)

        detector = TLSDetector(self.reactor, choose, self._closed, SILENCE_TIMEOUT_S)
        self._open[detector] = AcceptedConnection(self)
        return detector

    def connections(self) -> list[AcceptedConnection]:
        """The open connections, from the oldest on."""
        return list(self._open.values())

    def certificates(self) -> set[bytes]:
        """The certificates of the clients that are connected now, in DER. Those of workloads are left out."""
        return _certificates_of(self._open)

    def go_certificates(self) -> set[bytes]:
        """The certificates of the connected clients that are Go programs."""
        return _certificates_of(transport for transport, connection in self._open.items() if connection.is_of_go)

    @property
    def stopping(self) -> bool:
        """Whether :meth:`stop` was called."""
        return self._state is not PortState.LISTENING

    def stop(self, timeout_s: float = STOP_TIMEOUT_S, *, since_s: float = inf) -> Deferred[None]:
        """Stop listening, let open calls end, and close all connections.

        Watches and other calls that never end are told at once to continue elsewhere.
        Fires when all are closed. Connections that are still open after ``timeout_s`` are aborted.

        Args:
            since_s: clients that have connected since then may finish their handshake and send their first calls. Many
                come back after a handover, and gRPC fails its waiting calls if a connection is cut that early.
        """
        stopped: Deferred[None] = Deferred()
        self._stopped.addCallback(stopped.callback)
        if not self.stopping:
            self._state = TRANSITIONS[self._state][PortState.CLOSING]
            for watch in self._revocations:
                watch.stopService()
            closed = gatherResults([maybeDeferred(listener.stopListening) for listener in self._listeners])
            closed.addErrback(lambda failure: _log.failure("cannot stop listening", failure))
            closed.addCallback(lambda _: self._drain(timeout_s, since_s))
        return stopped

    def _drain(self, timeout_s: float, since_s: float) -> None:
        self._state = TRANSITIONS[self._state][PortState.DRAINING]
        self._deadline = self.reactor.callLater(timeout_s, self._abort_connections)
        with self.write_batch:
            for transport, connection in list(self._open.items()):
                if connection.is_open:
                    connection.go_away()
                elif connection.accepted_s < since_s:
                    transport.abortConnection()
        self._finish()

    def _abort_connections(self) -> None:
        self._deadline = None
        _log.info("aborting {count} connections", count=len(self._open))
        with self.write_batch:
            for connection in list(self._open.values()):
                connection.interrupt_calls()
        for transport in list(self._open):
            transport.abortConnection()
        self._finish()

    def _closed(self, transport: DirectTransport | TLSDetector) -> None:
        if self._open.pop(transport, None) is not None and isinstance(transport, TLSTransport):
            self._tls_count -= 1
            self._grown.discard(transport)
        if not self._open:
            self.responses.stop()
        self._finish()

    def _finish(self) -> None:
        if self._open or self._state is not PortState.DRAINING:
            return
        self._state = TRANSITIONS[self._state][PortState.CLOSED]
        self.timers.stop()
        self.handshakes.stop()
        for end in self._account_ends:
            end()
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None
        self._stopped.callback(None)


@cache
def _with_default_window(limits: HTTP2Limits) -> HTTP2Limits:
    return replace(limits, stream_window_bytes=DEFAULT_WINDOW_BYTES)


def _certificates_of(transports: Iterable[object]) -> set[bytes]:
    secure = (transport for transport in transports if isinstance(transport, TLSTransport))
    return {tls.certificate for tls in secure if tls.certificate and not tls.workload}


def _remove_stale_socket(path: str) -> None:
    """Remove a Unix domain socket that nobody listens on."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        if Path(path).is_socket() and probe.connect_ex(path) == ECONNREFUSED:
            Path(path).unlink()
