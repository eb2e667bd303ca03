"""Sends snapshots to members that need log entries which were already compacted.

Raft requests one by a message of type SNAPSHOT. We copy the state at that message's index or a later one, put the
copy's index into the message, and send both. Copies are made one at a time, because each is as large as the state. The
log keeps all entries after the snapshot until the other member has caught up: see :mod:`.catchup`.

Source: etcd ``server/etcdserver/snapshot_merge.go`` and ``server.go`` (sendMergedSnap).
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from twisted.internet.defer import Deferred, DeferredLock
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import KVError
from twistedkv.protocols.peer.interfaces import PeerTransport
from twistedkv.raft.messages import Message, Snapshot
from twistedkv.server.etcdfiles.writer import CopyKind, StateCopy, copy_state
from twistedkv.server.persistence.database import MemberState
from twistedkv.server.snapshot.catchup import CatchUps
from twistedkv.state.cluster.levels import FIRST_LEVEL
from twistedkv.storage.backend import BackendError

CHUNK_BYTES: Final = 128 * 1024
# Time until Raft requests another snapshot, after one could not be created or was not accepted. A disk may be full for
# hours, and each attempt copies the whole state.
SNAPSHOT_RETRY_S: Final = 10.0

_log = Logger()


@dataclass(eq=False)
class OutgoingSnapshots:
    """Creates and sends snapshots, at most one at a time for each member.

    Args:
        directory: the directory for the copies; it needs room for the whole state.
        has_v2: whether a member supports the v2 API.
        wanted: whether a message is still valid; the term or the members may have changed.
        failed: called with the member for which no snapshot could be created.
        later: calls a function after a delay, unless the member stops first.
    """

    state: MemberState
    directory: Path
    catch_ups: CatchUps
    peers: PeerTransport
    has_v2: Callable[[int], bool]
    wanted: Callable[[Message], bool]
    failed: Callable[[int], None]
    later: Callable[[float, Callable[[], None]], None]

    def __post_init__(self) -> None:
        self._lock = DeferredLock()
        self._copies: dict[int, StateCopy | None] = {}  # A value is None while the copy is being made.
        self._stopped = False

    def send(self, message: Message) -> None:
        """Create a snapshot for the receiver of ``message`` and send it."""
        if message.to in self._copies or self._stopped:
            return  # Raft asks again after the current snapshot was delivered or lost.
        self._copies[message.to] = None
        self.catch_ups.begin(message.to)

        def broken(failure: Failure) -> None:
            _log.failure("unexpected error while sending a snapshot", failure)
            self._retry_later(message.to)

        Deferred.fromCoroutine(self._make_and_send(message)).addErrback(broken)

    def end(self, member: int, *, delivered: bool = False) -> None:
        """The delivery has ended, or the member was removed. Does nothing if there is no snapshot for it."""
        if member in self._copies:
            copy = self._copies.pop(member)
            if delivered:
                self.catch_ups.delivered(member)
            else:
                self.catch_ups.end(member)
            if copy is not None:
                copy.discard(self.state.database)

    def stop(self) -> None:
        """Cancel all snapshots."""
        self._stopped = True
        for member in list(self._copies):
            self.end(member)

    def _retry_later(self, member: int) -> None:
        if member in self._copies:
            self.end(member)
            self.later(SNAPSHOT_RETRY_S, partial(self.failed, member))

    async def _make_and_send(self, message: Message) -> None:
        member = message.to

        def wanted() -> bool:
            # What we may send depends on the member's version, which is only known while it is connected.
            return member in self._copies and self.peers.version(member) is not None and self.wanted(message)

        copy = None
        await self._lock.acquire()
        try:
            if wanted():
                # A member of etcd would also store the times, and its ``Hash`` would differ from that of others.
                # Members of twistedkv need them at any level, because a member that has lost the series would begin a
                # new one.
                version = self.peers.version(member)
                is_ours = version is not None and version.is_ours
                with_times = is_ours or self.state.applier.feature_level > FIRST_LEVEL
                kind = CopyKind.MEMBER if with_times else CopyKind.ETCD_MEMBER
                copy = await copy_state(self.state, self.directory, wanted, kind)
        except (OSError, BackendError, KVError) as error:
            _log.error("cannot create a snapshot for {member:x}, will retry: {error}", member=member, error=error)
            self._retry_later(member)
            return
        finally:
            self._lock.release()
        if copy is None or not wanted():
            if copy is not None:
                copy.discard(self.state.database)
            if member in self._copies:
                self.end(member)
                self.failed(member)
            return
        self._copies[member] = copy
        message.snapshot = Snapshot(copy.meta, copy.v2_store if self.has_v2(member) else copy.v2_cluster)
        _log.info(
            "sending {member:x} a snapshot at index {index}, {size} bytes",
            member=member,
            index=copy.meta.index,
            size=copy.size_bytes,
        )
        self.peers.send_snapshot(message, lambda: _chunks(copy), copy.crc32c)


def _chunks(copy: StateCopy) -> Iterator[bytes]:
    return iter(lambda: copy.read(CHUNK_BYTES), b"")
