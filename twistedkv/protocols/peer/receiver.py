"""What the peer port needs from the member, and the events that it reports for statistics."""

from collections.abc import Callable, Sequence
from typing import Protocol

from twisted.internet.defer import Deferred

from twistedkv.protocols.peer.msgappv2 import StreamKind
from twistedkv.raft.messages import Message


class SnapshotSink(Protocol):
    """Receives the database of one snapshot. The sink is aborted if it fails, or if the connection is lost."""

    def write(self, chunk: bytes) -> Deferred[None] | None:
        """Write a part. If this returns a Deferred, the next part comes after it has fired."""

    def finish(self) -> Deferred[None]:
        """The database is complete. Fires when the snapshot is saved and Raft has its message; fails if it is not."""

    def abort(self) -> None:
        """Give up the snapshot, because its rest will not arrive."""


class PeerReceiver(Protocol):
    """The member, as the receiver of its peers' messages. Called on the reactor's thread."""

    def received(self, message: Message) -> None:
        """Handle a message to us, from a current member of this cluster."""

    def received_all(self, messages: Sequence[Message]) -> None:
        """Handle the messages of one read from a stream. The member may send its answers before this returns."""

    def snapshot_begin(self, message: Message, crc32c: int | None) -> SnapshotSink:
        """Start receiving a snapshot. The sink passes ``message`` to Raft when it is complete.

        Args:
            crc32c: checksum of the database; ``None`` if the sender did not give it.
        """

    def unreachable(self, member_id: int) -> None:
        """A message to the member ``member_id`` was lost. May be called during ``send``."""

    def refused(self, member_id: int) -> None:
        """The member ``member_id`` has no stream open, and has refused a new connection or cannot be reached."""

    def snapshot_sent(self, member_id: int, ok: bool) -> None:
        """A snapshot for the member ``member_id`` was delivered, or has failed."""

    def removed(self) -> None:
        """Another member says that we were removed from the cluster."""

    def is_removed(self, member_id: int) -> bool:
        """Whether the member ``member_id`` was removed from the cluster."""

    def histories(self) -> str:
        """What this member announces when it connects; see :mod:`twistedkv.server.core.histories`."""

    def admit(self, member_id: int, histories: str) -> str | None:
        """Take the announcement of a member that connects. Returns why that member must be refused, if it must."""

    def members_json(self) -> bytes:
        """The member list for ``/members``, which joining members read."""

    def version_json(self) -> bytes:
        """Server and cluster version for ``/version``, which the leader reads from every member."""


class PeerObserver:
    """Collects statistics of the peer connections. This base class ignores all events."""

    # Returns a monotonic time, or always 0.0 if nobody needs to know how long appends take.
    clock_s: Callable[[], float] = float

    def sent_bytes(self, member_id: int, count: int) -> None:
        """``count`` bytes of messages were written to a connection."""

    def received_bytes(self, member_id: int, count: int) -> None:
        """``count`` bytes of messages were received."""

    def appends_written(self, member_id: int, size: int, count: int, seconds: float) -> None:
        """``count`` appends were written to the append stream at once. :meth:`sent_bytes` is not called for them."""

    def appends_sent(self, member_id: int, size: int, count: int) -> None:
        """``count`` appends were sent outside the append stream. :meth:`sent_bytes` is also called for them."""

    def append_posted(self, member_id: int, seconds: float) -> None:
        """A posted append was answered after ``seconds``."""

    def append_lost(self, member_id: int) -> None:
        """A posted append was lost or refused."""

    def appends_received(self, member_id: int, size: int, count: int) -> None:
        """``count`` appends were received. :meth:`received_bytes` is also called for them."""

    def send_failed(self, member_id: int) -> None:
        """A message was dropped."""

    def receive_failed(self, member_id: int) -> None:
        """Received data was malformed or not addressed to us."""

    def stream_active(self, member_id: int, kind: StreamKind, active: bool) -> None:
        """A stream from this member was opened or closed."""

    def round_trip(self, member_id: int, rtt_s: float, drift_s: float) -> None:
        """The result of a probe: round-trip time, and how far the member's clock is ahead of ours."""

    def sent_packets(self, member_id: int, count: int, lost: int) -> None:
        """A stream has sent ``count`` more packets; see :meth:`PacketCounter.take`."""

    def ticked(self, lag_s: float) -> None:
        """The timer that checks the streams has fired, ``lag_s`` after it was due."""

    def snapshot_sending(self, member_id: int) -> None:
        """Sending a snapshot to this member has started."""

    def snapshot_sent(self, member_id: int, ok: bool) -> None:
        """The snapshot was delivered, or has failed."""

    def snapshot_receiving(self, member_id: int) -> None:
        """Receiving a snapshot from this member has started."""

    def snapshot_received(self, member_id: int, ok: bool) -> None:
        """The snapshot was saved, or has failed."""
