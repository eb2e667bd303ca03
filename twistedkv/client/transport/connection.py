"""One connection to a gRPC server, on Twisted.

:func:`connect` returns a :class:`GrpcClient`, with or without TLS.
"""

from collections.abc import Callable
from functools import partial
from math import ceil
from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.internet import protocol
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IPushProducer, IStreamClientEndpoint
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.client.transport.endpoints import CertificateRevokedError, Endpoint
from twistedkv.errors import NO_REPLY, Code, RPCError
from twistedkv.pb.methods import RANGE_STREAM, SNAPSHOT
from twistedkv.protocols.grpc.client import (
    DEFAULT_LIMITS,
    ClientStream,
    GrpcClientConnection,
    MessageLimits,
    Metadata,
    OnEnd,
    OnMessage,
    UnaryCall,
)
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.layer import ClientContext, open_connection
from twistedkv.protocols.tls.refusals import HTTP2_REFUSAL
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.scheduling.fairness import MEMBER, ConnectionClient

if TYPE_CHECKING:
    from twistedkv.scheduling.reactor import Reactor

CONNECT_TIMEOUT_S: Final = 10.0
CALL_TIMEOUT_S: Final = 10.0
_CLOSING_CHECK_S: Final = 0.1
_SILENT_S: Final = 1.5
# The server works on these calls while the client prepares the next ones. Otherwise each would wait for the other.
_CALLS_PER_WRITE: Final = 16
_DOWNLOADS: Final = (SNAPSHOT.path, RANGE_STREAM.path)  # These streams end by themselves, and cannot be resumed.


@implementer(IPushProducer)
class GrpcClient(protocol.Protocol):
    """One connection to a gRPC server. Calls made in one reactor iteration are sent together, in groups of up to 16.

    Args:
        endpoint: the server's address.
        write_batch: shared by all connections of the process; None: a new one.
    """

    transport: Any  # This is a DirectTransport.
    sender = ConnectionClient(MEMBER)  # All connections of a client share one queue of the write batch.

    def __init__(self, reactor: Reactor, endpoint: Endpoint, write_batch: WriteBatch | None = None) -> None:
        self._reactor = reactor
        self._endpoint = endpoint
        self._write_batch = write_batch or WriteBatch(reactor)
        self._grpc = GrpcClientConnection(endpoint.authority, "https" if endpoint.secure else "http")
        self._blocked = False
        self._unsent_calls = 0  # The unary calls since the last write.
        self.is_lost = False  # Whether the connection is closed.
        self.lost_reason: BaseException | None = None
        self._closed: Deferred[None] = Deferred()  # This fires after all calls have failed.
        self._last_data_s = 0.0  # When the server last sent anything, or accepted the connection.
        self._next_check: IDelayedCall | None = None  # The timer of keep_alive().
        self._closing: IDelayedCall | None = None  # The timer of close_when_answered().
        self._downloads: list[ClientStream] = []
        self._reads = 0  # How many times data has arrived.
        self._probes = DeferredGroup[None]()
        self.is_doubted = False  # Whether the server may be dead; see doubt().
        self.is_draining = False  # Whether close_when_answered() also waits for all streams.
        self.on_drain: dict[object, Callable[[], None]] = {}  # A callback for each stream.

    @property
    def accepts_calls(self) -> bool:
        """Whether new calls can be made: the connection is neither closed nor about to be."""
        return not (self.is_lost or self._grpc.is_leaving)

    @property
    def has_answered(self) -> bool:
        """Whether the server has sent anything valid. Until then it may not have accepted our certificate."""
        return self._grpc.has_settings

    @property
    def goaway_suffix(self) -> str:
        """For error messages: the reason of a GOAWAY that had an error code."""
        return self._grpc.goaway_suffix

    @property
    def is_silent(self) -> bool:
        """Whether the server has sent nothing for a while. That only means something if a call has got no answer."""
        return bool(self._reactor.seconds() - self._last_data_s >= _SILENT_S)

    def doubt(self) -> None:
        """Mark the server as possibly dead, by setting :attr:`is_doubted` until it sends anything.

        Cancelling a call has the same effect if no data has arrived since the call began.
        """
        self.is_doubted = True

    def probe(self) -> Deferred[None]:
        """Fires when the server has shown that it is alive, or when the connection is lost."""
        if self.is_lost or (self.has_answered and not self.is_doubted):
            return succeed(None)
        waiting = self._probes.add()
        if self.has_answered:  # Otherwise the server still owes its first frame.
            self._grpc.probe()
        return waiting

    # --- calls -------------------------------------------------------------------------------------------------------

    def unary(
        self,
        path: str,
        message: bytes,
        timeout_s: float | None = CALL_TIMEOUT_S,
        metadata: Metadata = (),
        limits: MessageLimits = DEFAULT_LIMITS,
    ) -> Deferred[bytes]:
        """Make a unary call; fires with the response message. The timeout is also sent to the server; None: no limit.

        Fails with :class:`RPCError`, which has the server's status, DEADLINE_EXCEEDED after the timeout, or UNAVAILABLE
        if the connection is lost.
        """

        def on_reply(code: int, text: str, body: bytes) -> None:
            if timer is not None:
                timer.cancel()
            if code:
                reply.errback(RPCError(Code(code), text))
            else:
                reply.callback(body)

        def give_up(_: Deferred[bytes] | None, expired_s: float | None = None) -> None:
            call.on_reply = lambda *reply: None
            call.cancel()
            self.is_doubted |= self._reads == reads
            if expired_s is not None:
                reply.errback(RPCError(Code.DEADLINE_EXCEEDED, f"{NO_REPLY} {round(expired_s, 1):g} s"))
            elif timer is not None:
                timer.cancel()

        reads = self._reads
        reply: Deferred[bytes] = Deferred(give_up)
        # In whole milliseconds, most calls have the same headers, which both sides then find in their caches.
        sent_s = None if timeout_s is None else ceil(timeout_s * 1000) / 1000
        timer = None  # The call may fail at once.
        call = self._grpc.call(path, message, on_reply, metadata, sent_s, limits)
        if timeout_s is not None and not reply.called:  # addTimeout() costs twice as much.
            timer = self._reactor.callLater(timeout_s, give_up, None, timeout_s)
        self._unsent_calls += 1
        if self._unsent_calls >= _CALLS_PER_WRITE:
            self.flush()
        return reply

    def open_stream(
        self,
        path: str,
        on_message: OnMessage,
        on_end: OnEnd,
        metadata: Metadata = (),
        timeout_s: float | None = None,
        limits: MessageLimits = DEFAULT_LIMITS,
    ) -> ClientStream:
        """Start a streaming call; ``on_end`` is called with its status."""
        stream = self._grpc.open_stream(path, on_message, on_end, metadata, timeout_s, limits)
        if path in _DOWNLOADS:
            self._downloads = [*(download for download in self._downloads if not download.done), stream]
        return stream

    def close(self) -> Deferred[None]:
        """Close the connection; calls in progress fail. Fires when it is closed."""
        if self.transport is not None:
            self._end()
        return self.when_lost()

    def drain(self) -> None:
        """Ask the streams to move, and close the connection after the last call. Make no more calls on it."""
        self.is_draining = True
        for notify in list(self.on_drain.values()):
            notify()
        self.close_when_answered()

    def close_when_answered(self) -> None:
        """Close the connection as soon as no unary call or download is in progress. Make no more calls on it."""
        streams = self._grpc.streams.values()
        if any(self.is_draining or isinstance(stream, UnaryCall) or stream in self._downloads for stream in streams):
            self._closing = self._reactor.callLater(_CLOSING_CHECK_S, self.close_when_answered)
        elif self.is_lost:
            return
        elif self.is_silent:
            self.abort()  # Otherwise the kernel would deliver requests that were given up, perhaps after later ones.
        else:
            self.close()

    def when_lost(self) -> Deferred[None]:
        """Fires when the connection is closed or lost."""
        waiting: Deferred[None] = Deferred()
        self._closed.addCallback(waiting.callback)
        return waiting

    def keep_alive(self, interval_s: float, timeout_s: float) -> None:
        """From now on, abort the connection if the server does not answer pings.

        Args:
            interval_s: ping if there were no data for so long during a call. Servers refuse less than 5 s.
            timeout_s: for the answer.
        """

        def check(pinged_s: float | None = None) -> None:
            now_s = self._reactor.seconds()
            due_s = self._last_data_s + interval_s
            if due_s > now_s:
                self._next_check = self._reactor.callLater(due_s - now_s, check)
            elif pinged_s is not None and self._last_data_s < pinged_s:
                self.abort()
            elif self._grpc.streams:
                # Set the timer first, because the ping may fail.
                self._next_check = self._reactor.callLater(timeout_s, check, now_s)
                self._grpc.ping()
            else:
                self._next_check = self._reactor.callLater(interval_s, check)

        check()

    # --- transport ---------------------------------------------------------------------------------------------------

    def connectionMade(self) -> None:
        if self._endpoint.socket == "":
            self.transport.setTcpNoDelay(True)
        self.transport.registerProducer(self, True)
        self._last_data_s = self._reactor.seconds()
        with self._write_batch:
            self._grpc.start(on_output=partial(self._write_batch.mark, self))

    def dataReceived(self, data: bytes) -> None:
        if data == HTTP2_REFUSAL and not self.has_answered:
            self.lost_reason = CertificateRevokedError(self._endpoint)
            self.abort()
            return
        self._last_data_s = self._reactor.seconds()
        self._reads += 1
        self.is_doubted = False
        with self._write_batch:
            self._grpc.receive(data, self._last_data_s)
            self._write_batch.mark(self)
            if self._probes and self.has_answered:
                self._probes.fire(None)

    def connectionLost(self, reason: Failure = protocol.connectionDone) -> None:
        self.is_lost = True
        self.lost_reason = self.lost_reason or reason.value
        for timer in (self._next_check, self._closing):
            if timer is not None and timer.active():
                timer.cancel()
        with self._write_batch:
            self._grpc.lost()
        self._probes.fire(None)
        self._closed.callback(None)

    def flush(self) -> None:
        """Write pending output, unless the transport's buffer is full."""
        if self._blocked or self.is_lost or self.transport is None:
            return
        self._unsent_calls = 0
        output = self._grpc.take_output()
        if output:
            self.transport.write(output)
        if self._grpc.closing:
            self._end()

    def _end(self) -> None:
        self.transport.unregisterProducer()  # Otherwise the transport would wait for the producer before closing.
        self.transport.loseConnection()

    def abort(self) -> None:
        self.transport.abortConnection()

    def pauseProducing(self) -> None:
        self._blocked = True
        self._grpc.pause_output()

    def resumeProducing(self) -> None:
        self._blocked = False
        with self._write_batch:
            self._grpc.resume_output()
            self._write_batch.mark(self)

    def stopProducing(self) -> None:
        """Does nothing, because :meth:`connectionLost` follows."""


class SecuringContext(Protocol):
    """Secures a connection below the transport, as Twisted's own TLS does."""

    def secure(self, endpoint: IStreamClientEndpoint, host: str) -> IStreamClientEndpoint:
        """``endpoint`` with TLS to ``host``."""


def connect(
    reactor: Reactor,
    endpoint: Endpoint,
    context: ClientContext | SecuringContext | None,
    write_batch: WriteBatch | None = None,
    timeout_s: float = CONNECT_TIMEOUT_S,
) -> Deferred[GrpcClient]:
    """Connect to a gRPC server; fires when calls can be made. Cancelling closes the connection.

    Args:
        endpoint: with TLS, the server's certificate must be valid for its host.
        context: for TLS; not used if ``endpoint`` is not secure.
    """
    client = GrpcClient(reactor, endpoint, write_batch)
    dialled, wrap = endpoint.dial(reactor, timeout_s), None
    if not endpoint.secure or context is None:
        pass
    elif isinstance(context, ClientContext):
        context.refresh()  # A platform may just have replaced the certificate.
        wrap = context.wrap_for(endpoint.host)
    else:
        dialled = context.secure(dialled, endpoint.host)
    connecting = open_connection(client, reactor, dialled, wrap, timeout_s)
    return Deferred.fromCoroutine(connecting).addCallback(lambda _: client)
