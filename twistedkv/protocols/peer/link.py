"""All connections with one other member: four streams, the posts that replace them, snapshots and requests.

The append stream carries appends and proposals, each snapshot has its own connection, and the message stream carries
the rest. It also replaces an append stream that reconnects. So any other message may overtake a proposal. That is safe:

- A read must only see acknowledged writes, and the leader already has those.
- A renewal or TTL query can only overtake a grant or revocation that is not acknowledged, so either order is valid.
- After a vote or a leadership transfer, a bound proposal of the earlier term is dropped. Only the committed log decides
  whether it is proposed again.

Source: etcd ``server/etcdserver/api/rafthttp/peer.go``.
"""

from collections.abc import Callable, Iterator
from datetime import datetime
from functools import partial
from typing import Any, Final

import orjson
from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.config.urls import MemberURL
from twistedkv.protocols.peer.client import ConnectionPool, PersistentConnection, UrlPicker
from twistedkv.protocols.peer.context import PeerContext
from twistedkv.protocols.peer.identity import PROBING_PATH, get_request
from twistedkv.protocols.peer.interfaces import PeerReply, PeerVersion
from twistedkv.protocols.peer.msgappv2 import APPENDS, MESSAGES, AppendEncoder, MessageEncoder, StreamKind
from twistedkv.protocols.peer.pipeline import Pipeline, SnapshotConnection
from twistedkv.protocols.peer.streams import StreamReader, StreamWriter, entry_bytes
from twistedkv.protocols.sockets.reasons import connection_reason
from twistedkv.raft.messages import PROPOSALS, Message, MessageType

PROBE_INTERVAL_S: Final = 4.0  # etcd rafthttp/transport.go, ConnReadTimeout - time.Second
MAX_REQUESTS: Final = 128  # The limit for concurrent requests to one peer, each of which has its own connection.
MAX_READING_S: Final = 2.0  # A slower probe does not tell the peer's time to a second.
CLOCK_DRIFT_WARNING_S: Final = 1.0  # etcd rafthttp/probing_status.go, clock difference

_log = Logger()


class PeerLink:
    """All connections with one peer."""

    def __init__(self, context: PeerContext, member_id: int, urls: tuple[MemberURL, ...]) -> None:
        self.urls = urls
        self.active_since_s: float | None = None
        # The peer's version. It is None while no stream is open, because the peer may be upgraded meanwhile.
        self.version: PeerVersion | None = None
        self._context = context
        self._member_id = member_id
        self._picker = picker = UrlPicker(urls)
        self._writers: dict[StreamKind, StreamWriter] = {}
        self._bulk_types: set[MessageType] = set()  # The types that the reader of the append stream accepts.
        self._readers = tuple(
            StreamReader(context, member_id, kind, picker, self._streams_changed, self._refused) for kind in StreamKind
        )
        self._pipeline = Pipeline(context, member_id, picker, self._mark_active)
        self.snapshots: set[SnapshotConnection] = set()  # The snapshots that are being sent.
        self._prober = PersistentConnection(context.dialer, UrlPicker(urls))
        # Sharing the picker makes requests prefer the URL at which the peer has answered.
        self._pool = ConnectionPool(context.dialer, picker)
        self._probe_s = context.reactor.seconds() + PROBE_INTERVAL_S  # The time of the next probe.
        self.clock_offset_s: float | None = None  # The peer's time of day minus the reactor's time.

    @property
    def _has_streams(self) -> bool:
        return bool(self._writers) or any(reader.active for reader in self._readers)

    @property
    def is_dialled(self) -> bool:
        """Whether the peer has opened a stream, which shows that it reaches this member's peer URL."""
        return bool(self._writers)

    def start(self) -> None:
        """Open the streams from the peer."""
        for reader in self._readers:
            reader.start()

    def stop(self) -> None:
        """Close all connections."""
        for reader in self._readers:
            reader.stop()
        for writer in self._writers.values():
            writer.close()
        self._writers.clear()
        self.version = None
        self._pipeline.stop()
        self._prober.close()
        self._pool.close()
        snapshots, self.snapshots = self.snapshots, set()
        for snapshot in snapshots:
            snapshot.close()
            self._context.observer.snapshot_sent(self._member_id, False)

    def send(self, messages: list[Message]) -> None:
        """Send messages on the streams that are open; without any, post them."""
        append_writer = self._writers.get(APPENDS)
        writer = self._writers.get(MESSAGES)
        bulk: list[Message] = []
        others: list[Message] = []
        for message in messages:
            if message.type in self._bulk_types and append_writer is not None:
                bulk.append(message)
            else:
                others.append(message)
        if bulk:
            self._send_by(append_writer, bulk)
        if append_writer is None and writer is not None:
            self._note_appends(others)
        if others:
            self._send_by(writer, others)

    def _send_by(self, writer: StreamWriter | None, messages: list[Message]) -> None:
        if writer is not None:
            dropped = writer.send(messages)
        else:
            dropped = sum(not self._pipeline.send(message) for message in messages)
        if dropped:
            self._context.report_dropped(self._member_id, dropped)

    def send_snapshot(self, message: Message, chunks: Callable[[], Iterator[bytes]], crc32c: int) -> None:
        """Send a snapshot on a separate connection; see :meth:`Peers.send_snapshot`."""
        connection = SnapshotConnection(self._context, self._picker.picked, message, chunks)
        self.snapshots.add(connection)
        self._context.observer.snapshot_sending(self._member_id)
        connection.send(crc32c).addBoth(self._snapshot_done, connection)

    def ask(self, request: Callable[[MemberURL], bytes], timeout_s: float) -> Deferred[PeerReply]:
        """Send a request; see :meth:`Peers.ask`."""
        if len(self._pool.busy) >= MAX_REQUESTS:
            return fail(ConnectionError(f"there are already {MAX_REQUESTS} requests to {self._member_id:x}"))
        return self._pool.ask(request, timeout_s)

    def ask_anew(self, url: MemberURL, request: Callable[[MemberURL], bytes]) -> Deferred[PeerReply]:
        """Send a request on a connection of its own; see :meth:`Peers.ask_anew`."""
        return self._pool.ask_anew(url, request)

    def attach(self, version: PeerVersion, kind: StreamKind, transport: Any) -> None:
        """Send messages over ``transport``. Closes an earlier stream of the same kind, which the peer has given up."""
        self.version = version
        former = self._writers.pop(kind, None)
        if former is not None:
            former.close()
        observer, entry_encoder = self._context.observer, self._context.entry_encoder
        is_appends = kind is APPENDS
        if is_appends:
            self._bulk_types = {MessageType.APPEND, *(PROPOSALS if version.has_extensions else ())}
        sent = partial(self._written, kind)
        encoder = AppendEncoder(entry_encoder) if is_appends else MessageEncoder(entry_encoder)
        writer = StreamWriter(
            transport, encoder, self._context.reactor.seconds(), sent, observer.clock_s, partial(self._lost, kind)
        )
        if writer.open:
            self._writers[kind] = writer
            _log.info("opened the {kind} stream to {member:x}", kind=kind.value, member=self._member_id)
            for reader in self._readers:
                reader.connect_now()

    def tick(self, now_s: float) -> None:
        """Send keepalives, close dead connections, and probe the peer."""
        for writer in list(self._writers.values()):
            writer.tick(now_s)
        for reader in self._readers:
            reader.tick(now_s)
        if now_s >= self._probe_s:
            self._probe(now_s)

    def _probe(self, now_s: float) -> None:
        if not self._prober.busy:
            self._probe_s = now_s + PROBE_INTERVAL_S
            for writer in self._writers.values():
                self._context.observer.sent_packets(self._member_id, *writer.packets.take())
            probe = self._prober.ask(partial(get_request, PROBING_PATH))
            # A failure is ignored: the streams detect lost peers.
            probe.addCallbacks(self._probed, lambda failure: None, callbackArgs=(now_s,))
            probe.addErrback(lambda failure: _log.failure("error while probing a peer", failure))

    def _written(self, kind: StreamKind, size: int, appends: int, seconds: float) -> None:
        if appends and kind is APPENDS:
            self._context.observer.appends_written(self._member_id, size, appends, seconds)
        else:
            self._context.observer.sent_bytes(self._member_id, size)

    def _note_appends(self, messages: list[Message]) -> None:
        """Count appends that go on the message stream because the append stream is not open."""
        appends = [message for message in messages if message.type is MessageType.APPEND]
        if appends:
            size = sum(map(entry_bytes, appends))
            self._context.observer.appends_sent(self._member_id, size, len(appends))

    def _lost(self, kind: StreamKind) -> None:
        self._writers.pop(kind, None)
        self._forget_old_version()
        _log.info("lost the {kind} stream to {member:x}", kind=kind.value, member=self._member_id)
        self._context.receiver.unreachable(self._member_id)  # Messages in transit may be lost.

    def _refused(self) -> None:
        if not self._has_streams:  # Otherwise the peer is running, and only one direction or one URL is blocked.
            self._context.receiver.refused(self._member_id)

    def _snapshot_done(self, result: PeerReply | Failure, connection: SnapshotConnection) -> None:
        if connection not in self.snapshots:
            return  # The link was closed.
        self.snapshots.discard(connection)
        connection.close()
        ok = isinstance(result, PeerReply) and result.status == 204
        if ok:
            _log.info("sent a snapshot to {to:x}", to=self._member_id)
        else:
            if isinstance(result, PeerReply):
                text = f"status {result.status} {result.text}"
            else:
                text = connection_reason(result.value)
            _log.warn("cannot send a snapshot to {to:x}: {text}", to=self._member_id, text=text)
        self._context.observer.snapshot_sent(self._member_id, ok)
        self._context.receiver.snapshot_sent(self._member_id, ok)

    def _streams_changed(self) -> None:
        versions = [reader.version for reader in self._readers if reader.active]
        if versions:
            self.version = max(versions)
            self._mark_active()
        else:
            self.active_since_s = None
            self._forget_old_version()

    def _forget_old_version(self) -> None:
        if not self._has_streams:
            self.version = None

    def _mark_active(self) -> None:
        if self.active_since_s is None:
            self.active_since_s = self._context.reactor.seconds()
            self._probe(self.active_since_s)  # The first proposals need the peer's clock.

    def _probed(self, reply: PeerReply, asked_s: float) -> None:
        now_s = self._context.reactor.seconds()
        rtt_s = now_s - asked_s
        try:
            theirs_s = datetime.fromisoformat(orjson.loads(reply.body)["Now"]).timestamp()
        except ValueError, KeyError, TypeError:
            _log.warn("{member:x} sent an invalid response to a probe", member=self._member_id)
            return
        if rtt_s <= MAX_READING_S:
            self.clock_offset_s = theirs_s + rtt_s / 2 - now_s
        drift_s = theirs_s - (self._context.wall_s() - rtt_s / 2)
        if abs(drift_s) >= CLOCK_DRIFT_WARNING_S:
            _log.warn("the clock of {member:x} is off by {drift:+.1f} s", member=self._member_id, drift=drift_s)
        self._context.observer.round_trip(self._member_id, rtt_s, drift_s)
