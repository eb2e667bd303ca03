"""The two ends of a stream between members. The reader opens the connection, and reopens it when it is lost.

Source: etcd ``server/etcdserver/api/rafthttp/stream.go``.
"""

import ssl
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final

from twisted.internet import error as tcp
from twisted.internet.defer import CancelledError
from twisted.internet.interfaces import IDelayedCall, IPushProducer
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.protocols.http1.bodies import InvalidDataError, ResponseHead, chunk
from twistedkv.protocols.peer.client import PeerClient, UrlPicker
from twistedkv.protocols.peer.context import PeerContext
from twistedkv.protocols.peer.identity import (
    CLUSTER_ID_MISMATCH,
    HOW_TO_JOIN,
    INCOMPATIBLE,
    incompatible,
    sender_version,
)
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.protocols.peer.msgappv2 import AppendDecoder, Decoder, Encoder, MessageDecoder, StreamKind
from twistedkv.protocols.sockets.packetloss import PacketCounter
from twistedkv.protocols.sockets.reasons import TIMED_OUT, connection_reason
from twistedkv.raft.messages import Message, MessageType
from twistedkv.scheduling.transitions import Transitions

READ_TIMEOUT_S: Final = 5.0  # etcd rafthttp/peer.go, ConnReadTimeout
# A full socket accepts more only after it has sent a third of its buffer, which may be 4 MiB. With etcd's 5 s, a link
# of 2 Mbit/s would be disconnected again and again, and would carry the buffered data twice.
WRITE_TIMEOUT_S: Final = 30.0
ALIVE_INTERVAL_S: Final = READ_TIMEOUT_S / 3  # etcd rafthttp/stream.go, streamWriter.run
REDIAL_S: Final = 0.1  # The shortest time from one attempt to connect to the next, as in etcd.
# That time may grow this long, because a peer that returns connects to us, and then we connect at once.
MAX_REDIAL_S: Final = 1.0
MAX_WAITING: Final = 4096  # The limit for queued messages. Source: etcd rafthttp/peer.go, streamBufSize.
# The size limit for the entries in queued messages. It is twice what a follower forwards in one message.
MAX_WAITING_BYTES: Final = 128 << 20
WRITE_BYTES: Final = 256 * 1024  # After writing this much, the writer checks whether the peer still reads.

_MAX_ERROR_BYTES: Final = 4096
# These may be forwarded, so their sender need not be the peer itself (etcd raft.go, stepFollower).
_ON_BEHALF: Final = frozenset({MessageType.PROPOSE, MessageType.READ_INDEX, MessageType.TRANSFER_LEADER})

_log = Logger()


class WriterState(IntEnum):
    """The states of a :class:`StreamWriter`."""

    READY = 0
    BLOCKED = 1  # The peer does not read, so messages wait.
    CLOSED = 2


READY, BLOCKED, CLOSED = WriterState
TRANSITIONS: Final = {
    READY: Transitions(BLOCKED, CLOSED),
    BLOCKED: Transitions(READY, CLOSED),
    CLOSED: Transitions(CLOSED),
}


@implementer(IPushProducer)
@dataclass(eq=False)
class StreamWriter:
    """Sends messages on a stream that a peer has opened.

    Messages passed to one call of :meth:`send` are written together. While the peer does not read, messages are queued,
    up to :data:`MAX_WAITING` and :data:`MAX_WAITING_BYTES`.

    Args:
        transport: the connection; the head of the response was already written.
        encoder: a new encoder, because its state belongs to the stream.
        now_s: the time now; :meth:`tick` updates it.
        sent: called after each write with the number of bytes, the number of appends, and the seconds it took.
        clock_s: measures these seconds.
        lost: called once when the connection is lost, but not after :meth:`close`.
    """

    transport: Any
    encoder: Encoder
    now_s: float
    sent: Callable[[int, int, float], None]
    clock_s: Callable[[], float]
    lost: Callable[[], None]

    def __post_init__(self) -> None:
        self.waiting_bytes = 0  # The size of the entries in the queued messages.
        self.packets = PacketCounter(getattr(self.transport, "transport", None))
        self._waiting: deque[Message] = deque()
        self._state = READY
        self._written_s = self.now_s
        self._blocked_s = self.now_s
        self._wrote = False  # Whether anything was written since the last tick.
        self.transport.registerProducer(self, True)

    @property
    def open(self) -> bool:
        """Whether messages can be sent."""
        return self._state is not CLOSED

    def send(self, messages: Sequence[Message]) -> int:
        """Send or queue messages; returns how many had to be dropped."""
        waiting = self._waiting
        waiting.extend(messages)
        if self._state is READY:
            self._write()
        else:
            self.waiting_bytes += sum(map(entry_bytes, messages))
        dropped = 0
        while len(waiting) > MAX_WAITING or (self.waiting_bytes > MAX_WAITING_BYTES and len(waiting) > 1):
            self.waiting_bytes -= entry_bytes(waiting.pop())
            dropped += 1
        return dropped

    def tick(self, now_s: float) -> None:
        """Send a keepalive if nothing else was sent, and disconnect a peer that does not read."""
        self.now_s = now_s
        if self._wrote:
            self._wrote = False
            self._written_s = now_s
        if self._state is BLOCKED:
            if now_s - self._blocked_s >= WRITE_TIMEOUT_S:
                _log.warn(
                    "disconnecting {peer}: it has not read its stream for {timeout:.0f} s",
                    peer=self.transport.getPeer(),
                    timeout=WRITE_TIMEOUT_S,
                )
                self.transport.abortConnection()
        elif now_s - self._written_s >= ALIVE_INTERVAL_S * 0.9:
            self._written_s = now_s
            self.transport.write(chunk(self.encoder.alive))

    def close(self) -> None:
        """Close the stream; queued messages are lost."""
        if self.open:
            self._state = TRANSITIONS[self._state][CLOSED]
            self._waiting.clear()
            self.waiting_bytes = 0
            self.transport.abortConnection()

    def pauseProducing(self) -> None:
        self._state = TRANSITIONS[self._state][BLOCKED]
        self._blocked_s = self.now_s

    def resumeProducing(self) -> None:
        self._state = TRANSITIONS[self._state][READY]
        self._write()

    def stopProducing(self) -> None:
        if self.open:
            self._state = TRANSITIONS[self._state][CLOSED]
            self.lost()

    def _write(self) -> None:
        waiting, encode, clock_s = self._waiting, self.encoder.encode, self.clock_s
        while waiting and self._state is READY:
            began_s = clock_s()
            frames: list[bytes] = []
            size = appends = 0
            while waiting and size < WRITE_BYTES:
                message = waiting.popleft()
                appends += message.type is MessageType.APPEND
                frames.append(encode(message))
                size += len(frames[-1])
            self._wrote = True
            self.transport.write(b"%x\r\n%b\r\n" % (size, b"".join(frames)))
            self.sent(size, appends, clock_s() - began_s)
        self.waiting_bytes = sum(map(entry_bytes, waiting)) if waiting else 0


class StreamReader:
    """Keeps a stream from a peer open, and reconnects when it is lost.

    Args:
        remote: the peer's member id.
        changed: called when the stream was opened or lost.
        refused: called when the peer has refused a connection, or its address cannot be reached.
    """

    def __init__(
        self,
        context: PeerContext,
        remote: int,
        kind: StreamKind,
        urls: UrlPicker,
        changed: Callable[[], None],
        refused: Callable[[], None],
    ) -> None:
        self._dialer = context.dialer
        self._identity = context.identity
        self._receiver = context.receiver
        self._observer = context.observer
        self._remote = remote
        self._kind = kind
        self._urls = urls
        self._url = urls.picked
        self._changed = changed
        self._refused = refused
        self._client: PeerClient | None = None
        self._decoder: Decoder | None = None
        self._error = b""  # The body of an error response.
        self._status = 0
        self._incompatibility = ""  # The message to log if the peer refuses us because of the version.
        self._redial: IDelayedCall | None = None
        self._pause_s = REDIAL_S
        self._dialled_s = self._heard_s = 0.0
        self._append_bytes = 0  # The bytes received since the last complete message.
        self._reported = ""
        self._running = False
        self.version = PeerVersion(0, 0)  # The peer's version when the stream was last opened.

    @property
    def active(self) -> bool:
        """Whether the stream is open."""
        return self._decoder is not None

    def start(self) -> None:
        """Connect now."""
        self._running = True
        self._dial()

    def stop(self) -> None:
        """Close the connection and stop reconnecting."""
        self._running = False
        if self._redial is not None:
            self._redial.cancel()
            self._redial = None
        if self._client is not None:
            self._client.abort()
        self._ended()

    def connect_now(self) -> None:
        """The peer has just connected to us: reconnect without waiting for the end of the pause."""
        if self._redial is not None:
            self._redial.cancel()
            self._pause_s = REDIAL_S
            self._dial()

    def tick(self, now_s: float) -> None:
        """Close the connection if the peer has been silent for too long."""
        if self._client is not None and now_s - self._heard_s >= READ_TIMEOUT_S:
            self._report(TIMED_OUT if self._client.transport is None else f"no data for {READ_TIMEOUT_S:.0f} s")
            self._client.abort()

    # --- ConnectionListener ------------------------------------------------------------------------------------------

    def connected(self) -> None:
        if self._client is not None:
            self._heard_s = self._dialer.reactor.seconds()
            self._client.transport.write(self._identity.stream_request(self._kind, self._remote, self._url))

    def head(self, head: ResponseHead) -> None:
        self._heard_s = self._dialer.reactor.seconds()
        self._status, self._error = head.status, b""
        self._incompatibility = incompatible(head.fields)
        # This 410 is from another cluster, which can pass the TLS checks: a restored cluster has the same CA.
        if head.status == 410 and self._identity.is_stranger(head.fields):
            self._status = 0  # With status 0, the loss of the connection is reported.
            raise InvalidDataError(CLUSTER_ID_MISMATCH)
        if head.status != 200:
            return
        refusal = self._identity.refusal_of_response(head.fields)
        if refusal is not None:
            raise InvalidDataError(incompatible(head.fields) if refusal == INCOMPATIBLE else refusal)
        self.version = sender_version(head.fields)
        is_appends = self._kind is StreamKind.APPENDS
        self._decoder = AppendDecoder(self._identity.member_id, self._remote) if is_appends else MessageDecoder()
        self._append_bytes = 0
        self._pause_s, self._reported = REDIAL_S, ""
        # The scripts of container images wait for these words of etcd (rafthttp/stream.go).
        _log.info(
            "established TCP streaming connection with remote peer {remote:x}, reading {kind}",
            kind=self._kind.value,
            remote=self._remote,
        )
        self._observer.stream_active(self._remote, self._kind, True)
        self._changed()

    def body(self, data: bytes) -> None:
        if self._decoder is None:
            self._error = (self._error + data)[:_MAX_ERROR_BYTES]
            return
        self._heard_s = self._dialer.reactor.seconds()
        self._observer.received_bytes(self._remote, len(data))
        messages: list[Message] = []
        try:
            self._decode(self._decoder, data, messages)
        finally:  # The messages before a malformed one are delivered, too.
            if messages:
                self._receiver.received_all(messages)

    def _decode(self, decoder: Decoder, data: bytes, messages: list[Message]) -> None:
        """Append the messages that ``data`` completes to ``messages``."""
        own, remote = self._identity.member_id, self._remote
        self._append_bytes += len(data)
        appends = 0
        for message in decoder.feed(data):
            kind = message.type
            if (message.sender != remote and kind not in _ON_BEHALF) or kind is MessageType.SNAPSHOT:
                raise InvalidDataError(f"unexpected {kind.name} from {message.sender:x} on the stream of {remote:x}")
            if message.to != own:
                _log.warn("{remote:x} sent a message that is addressed to {to:x}", remote=remote, to=message.to)
                self._observer.receive_failed(remote)
                continue
            appends += kind is MessageType.APPEND
            messages.append(message)
        if appends:
            self._observer.appends_received(remote, self._append_bytes, appends)
        if messages or self._kind is not StreamKind.APPENDS:
            self._append_bytes = 0

    def end(self) -> None:
        """Handle the end of the response, which only happens if the peer refuses the stream."""
        status, text = self._status, self._error.decode("latin-1").strip()
        if status == 410:
            self._running = False
            _log.debug("{remote:x} reports that this member was removed from the cluster", remote=self._remote)
            self._receiver.removed()
        elif status == 412 and text == CLUSTER_ID_MISMATCH:
            # Bitnami's script deletes the data directory when it finds this key in the log. So, as in etcd
            # (rafthttp/stream.go), only the side that dials logs it: any stranger can make the other side refuse.
            self._report(
                f"refused: {text}; either its URL is wrong, or it has created its own cluster; in that case, "
                f'{HOW_TO_JOIN} ("error":"{text}")',
                etcd_error=text,
            )
        elif status == 412 and text == INCOMPATIBLE:
            self._report(f"refused: {self._incompatibility}")
        elif status != 200:
            self._report(f"response {status} {text}")
        if self._client is not None:
            self._client.abort()

    def lost(self, reason: Failure) -> None:
        self._urls.failed(self._url)
        # Schedule the next attempt first. Otherwise an error below would leave the peer without this stream for good.
        if self._running:
            # If the stream was open for a while, that attempt begins at once, and shows whether the peer has died.
            reactor = self._dialer.reactor
            self._redial = reactor.callLater(max(self._dialled_s + self._pause_s - reactor.seconds(), 0), self._dial)
            self._pause_s = min(self._pause_s * 1.5, MAX_REDIAL_S)
        try:
            self._report_loss(reason)
        finally:
            self._ended()
        # For a host name, Twisted reports only the last error, which may be that of an address without a route.
        if self._running and reason.check(tcp.ConnectError, tcp.DNSLookupError):
            self._refused()

    def _report_loss(self, reason: Failure) -> None:
        if isinstance(reason.value, InvalidDataError):
            self._observer.receive_failed(self._remote)
        if self._status == 0 and reason.check(tcp.ConnectionDone, tcp.ConnectionLost):
            self._report("it closed the connection without a response; its log may say why")
        # In the other cases, the reason has already been logged.
        elif self._status in (0, 200) and not reason.check(CancelledError):
            self._report(loss_reason(reason))

    def _dial(self) -> None:
        self._redial = None
        self._status = 0
        self._dialled_s = self._heard_s = self._dialer.reactor.seconds()
        self._url = self._urls.picked
        self._client = PeerClient(self)
        self._dialer.dial(self._url, self._client)

    def _ended(self) -> None:
        self._client = None
        if self._decoder is not None:
            self._decoder = None
            self._observer.stream_active(self._remote, self._kind, False)
            self._changed()

    def _report(self, text: str, **fields: Any) -> None:
        """Log a problem once, not for every attempt."""
        if self._running and text != self._reported:
            self._reported = text
            _log.warn(
                "no {kind} stream from {remote:x}: {text}",
                kind=self._kind.value,
                remote=self._remote,
                text=text,
                **fields,
            )


def entry_bytes(message: Message) -> int:
    """The size of the data in a message's entries. The rest of a message is small."""
    return sum(len(entry.data) for entry in message.entries)


def loss_reason(failure: Failure) -> str:
    """Why there is no connection to a peer, for the operator."""
    error = failure.value
    # Only OpenSSL's errors have a verify_message, not those that we raise.
    if isinstance(error, ssl.SSLCertVerificationError) and hasattr(error, "verify_message"):
        return (
            f"its certificate was refused: {error.verify_message.rstrip('.')}; members need certificates that include "
            "their addresses, from a CA that all of them trust"
        )
    return connection_reason(error)
