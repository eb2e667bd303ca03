"""Sends messages and snapshots to a peer by POST. Messages are posted only while there is no stream.

Source: etcd ``server/etcdserver/api/rafthttp/{pipeline,snapshot_sender}.go``.
"""

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IPushProducer
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.config.urls import MemberURL
from twistedkv.protocols.http1.bodies import LAST_CHUNK, chunk
from twistedkv.protocols.peer.client import ConnectionPool, PersistentConnection, UrlPicker
from twistedkv.protocols.peer.context import PeerContext
from twistedkv.protocols.peer.interfaces import PeerReply
from twistedkv.protocols.peer.msgappv2 import MessageEncoder
from twistedkv.protocols.peer.streams import entry_bytes
from twistedkv.protocols.sockets.reasons import connection_reason
from twistedkv.raft.messages import Message, MessageType
from twistedkv.raft.wire import encode_message

IN_FLIGHT: Final = 4  # The number of concurrent posts. Source: etcd rafthttp/pipeline.go, connPerPipeline.
MAX_QUEUED: Final = 64  # etcd rafthttp/pipeline.go, pipelineBufSize
MAX_QUEUED_BYTES: Final = 128 << 20  # The size limit for the entries in queued messages.
SNAPSHOT_STALL_S: Final = 30.0  # Sending a snapshot fails after this long without progress.
SNAPSHOT_ANSWER_S: Final = 300.0  # The peer has this long to save a snapshot.
SNAPSHOT_TURN_BYTES: Final = 1024 * 1024  # This much of a snapshot is sent per reactor turn.

_REMOVED: Final = b"removed member"  # This text marks the only 403 after which retrying is useless.

_log = Logger()


class Pipeline:
    """Posts messages to one peer, several at a time and without keeping their order.

    Args:
        alive: called when the peer has accepted a message.
    """

    def __init__(
        self, context: PeerContext, remote: int, urls: UrlPicker, alive: Callable[[], None] = lambda: None
    ) -> None:
        self._context = context
        self._remote = remote
        self._observer = context.observer
        self._alive = alive
        self.queued_bytes = 0  # The size of the entries in the queued messages.
        self._queue: deque[Message] = deque()
        self._pool = ConnectionPool(context.dialer, urls)
        self._stopped = False

    def send(self, message: Message) -> bool:
        """Queue a message for posting; false if the queue is full."""
        queued_bytes = self.queued_bytes + entry_bytes(message)
        if len(self._queue) >= MAX_QUEUED or (self._queue and queued_bytes > MAX_QUEUED_BYTES):
            return False
        self.queued_bytes = queued_bytes
        self._queue.append(message)
        self._post()
        return True

    def stop(self) -> None:
        """Drop all messages and close the connections."""
        self._stopped = True
        self._queue.clear()
        self.queued_bytes = 0
        self._pool.close()

    def _post(self) -> None:
        while self._queue and len(self._pool.busy) < IN_FLIGHT and not self._stopped:
            message = self._queue.popleft()
            self.queued_bytes -= entry_bytes(message)
            encoded = encode_message(message, self._context.entry_encoder)
            self._observer.sent_bytes(self._remote, len(encoded))
            reply = self._pool.ask(partial(self._context.identity.post_request, encoded))
            if message.type is MessageType.APPEND:
                self._observer.appends_sent(self._remote, len(encoded), 1)
                reply.addBoth(self._append_over, self._observer.clock_s())
            reply.addCallbacks(self._answered, self._failed)
            reply.addCallback(lambda _: self._post())
            reply.addErrback(lambda failure: _log.failure("error while posting to a peer", failure))

    def _append_over(self, result: PeerReply | Failure, began_s: float) -> PeerReply | Failure:
        if isinstance(result, PeerReply) and result.status == 204:
            self._observer.append_posted(self._remote, self._observer.clock_s() - began_s)
        elif not self._stopped:
            self._observer.append_lost(self._remote)
        return result

    def _answered(self, reply: PeerReply) -> None:
        if reply.status == 204:
            self._alive()
            return
        if reply.status == 403 and _REMOVED in reply.body:
            _log.debug("{remote:x} reports that this member was removed from the cluster", remote=self._remote)
            self._context.receiver.removed()
        self._lost(f"status {reply.status} {reply.text}")

    def _failed(self, failure: Failure) -> None:
        self._lost(connection_reason(failure.value))

    def _lost(self, text: str) -> None:
        if not self._stopped:
            _log.debug("lost a message to {remote:x}: {text}", remote=self._remote, text=text)
            self._context.report_dropped(self._remote, 1)


@implementer(IPushProducer)
class SnapshotConnection(PersistentConnection):
    """Sends one snapshot, no faster than the peer receives it.

    Args:
        url: where to connect to.
        message: the Raft message, of type SNAPSHOT.
        chunks: yields the database in parts.
    """

    def __init__(
        self, context: PeerContext, url: MemberURL, message: Message, chunks: Callable[[], Iterator[bytes]]
    ) -> None:
        super().__init__(context.dialer, UrlPicker([url]))
        self._context = context
        self._message = message
        self._chunks = chunks
        # The rest of the database. This is None before and after it is sent.
        self._unread: Iterator[bytes] | None = None
        self._blocked = False
        self._next_turn: IDelayedCall | None = None

    def send(self, crc32c: int) -> Deferred[PeerReply]:
        """Send the snapshot; fires with the response. ``crc32c`` is the checksum of the database."""
        return self.ask(partial(self._context.identity.snapshot_request, crc32c=crc32c), SNAPSHOT_STALL_S)

    def close(self, reason: Failure | None = None) -> None:
        self.stopProducing()
        super().close(reason)

    def connected(self) -> None:
        super().connected()
        if self._client is not None:
            # The message may be large, because it has all keys of the v2 API.
            message = MessageEncoder().encode(self._message)
            starts = range(0, len(message), SNAPSHOT_TURN_BYTES)
            self._unread = chain((message[start : start + SNAPSHOT_TURN_BYTES] for start in starts), self._chunks())
            self._client.transport.registerProducer(self, True)
            self._send_chunks()

    def pauseProducing(self) -> None:
        self._blocked = True

    def resumeProducing(self) -> None:
        self._blocked = False
        self._send_chunks()

    def stopProducing(self) -> None:
        self._unread = None
        if self._next_turn is not None:
            self._next_turn.cancel()
            self._next_turn = None

    def _send_chunks(self) -> None:
        self._next_turn = None
        sent = 0
        while self._unread is not None and self._client is not None and not self._blocked:
            if sent >= SNAPSHOT_TURN_BYTES:
                self._next_turn = self._dialer.reactor.callLater(0, self._send_chunks)
                break
            try:
                piece = next(self._unread, None)
            except Exception:  # Reading a file or a database may raise anything.
                self.close(Failure())
                return
            if piece is None:
                self._unread = None
                self._client.transport.write(LAST_CHUNK)
                self._extend_deadline(SNAPSHOT_ANSWER_S)
                return
            if piece:
                self._client.transport.write(chunk(piece))
                sent += len(piece)
        if sent:
            self._extend_deadline(SNAPSHOT_STALL_S)

    def _extend_deadline(self, timeout_s: float) -> None:
        if self._deadline is not None:
            self._deadline.reset(timeout_s)
