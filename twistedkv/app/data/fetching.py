"""Gets the state from the other members, for a member whose database was damaged and whose log is too short."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from twisted.internet.defer import DeferredQueue

from twistedkv.config.options import Config
from twistedkv.errors import RemovedError
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.protocols.peer.peers import Peers
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.raft.messages import Message, Snapshot, SnapshotMeta
from twistedkv.reactor import Reactor
from twistedkv.server.ids import owner_records
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.server.snapshot.load import examine_snapshot, read_snapshot
from twistedkv.server.snapshot.receiver import IncomingSnapshots, Receiving
from twistedkv.server.snapshot.refill import Refill
from twistedkv.state.apply import META_INSTALLED
from twistedkv.state.cluster.versions import WAL_VERSION
from twistedkv.storage.backend import Backend
from twistedkv.storage.encryption.database import EncryptedBackend
from twistedkv.storage.wal.base import DurableWAL
from twistedkv.storage.wal.format import Recovered


class _AnyPeers(Peers):
    """Takes each member of the cluster that connects as a peer, because the list of members was in the database."""

    def add_remote(self, member_id: int, urls: Sequence[str]) -> None:
        if member_id not in self.links:
            with suppress(ValueError):
                self.set_peer(member_id, urls)


@dataclass(eq=False)
class Fetcher:
    """Listens on the peer port in place of the member; a :class:`~twistedkv.protocols.peer.receiver.Receiver`."""

    config: Config
    reactor: Reactor
    server_tls: ServerContext | None
    client_tls: ClientContext | None
    backend: Backend
    worker: StorageWorker
    wal_worker: StorageWorker

    def __post_init__(self) -> None:
        self.remotes: dict[int, tuple[str, ...]] = {}  # the URLs of the members that have connected
        self._messages = DeferredQueue[Message | None]()  # None: this member was removed
        is_encrypted = isinstance(self.backend, EncryptedBackend)
        self._incoming = IncomingSnapshots(self.config.data_dir, self.worker, examine_snapshot, Metrics(), is_encrypted)

    async def fetch(self, wal: DurableWAL, recovered: Recovered) -> Recovered:
        """Wait until a leader has sent what is missing.

        Returns:
            The log to start with. Either the database has a snapshot that the log continues, or it is empty and the
            log begins with its first entry, though only in memory.

        Raises:
            RemovedError: this member is no longer in the cluster.
        """
        config, identity = self.config, Metadata.FromString(recovered.metadata)
        me, cluster = identity.NodeID, identity.ClusterID
        urls = [str(url) for url in config.initial_advertise_peer_urls]
        peers = _AnyPeers(self.reactor, me, cluster, WAL_VERSION, urls, self.server_tls, self.client_tls, self)
        refill = Refill(me, recovered)
        self._incoming.start()
        try:
            peers.listen([str(url) for url in config.listen_peer_urls], config.shares_peer_port)
            while not refill.is_complete:
                if (message := await self._messages.get()) is None:
                    raise RemovedError
                self.remotes = {member: tuple(map(str, link.urls)) for member, link in peers.links.items()}
                snapshot = message.snapshot
                if snapshot is not None and (path := self._incoming.take(snapshot.meta.index)):
                    try:
                        if snapshot.meta.index >= recovered.snapshot.index:  # else the leader sends another one
                            marks = owner_records(me, cluster, identity.History)
                            await self.worker.run(self._install, path, snapshot, marks)
                            return recovered
                    finally:
                        self._incoming.delete(path)
                voters = recovered.snapshot.conf_state.voters
                answers = refill.step(message, [each for each in voters if peers.active_since(each) is not None])
                if refill.state != recovered.hard_state:
                    await self.wal_worker.run(wal.append, refill.state, ())
                    recovered = replace(recovered, hard_state=refill.state)
                peers.send(answers)
            await self.worker.run(self._empty)
            return replace(recovered, snapshot=SnapshotMeta(), entries=refill.entries + recovered.entries)
        finally:
            await peers.stop()

    def _install(self, path: Path, snapshot: Snapshot, marks: dict[bytes, bytes]) -> None:
        """Fill the database in one durable transaction. The start then adapts the WAL, as after any installation."""
        with read_snapshot(path, snapshot, {**marks, META_INSTALLED: b"%d" % snapshot.meta.index}) as batches:
            self.backend.replace(batches)
        self.backend.sync()

    def _empty(self) -> None:
        self.backend.replace(())
        self.backend.sync()

    def received(self, message: Message) -> None:
        self._messages.put(message)

    def snapshot_begin(self, message: Message, crc32c: int | None) -> Receiving:
        return self._incoming.begin(message, crc32c, self.received)

    def removed(self) -> None:
        self._messages.put(None)

    def is_removed(self, member_id: int) -> bool:
        return False

    def unreachable(self, member_id: int) -> None:
        """The leader repeats its messages."""

    def snapshot_sent(self, member_id: int, ok: bool) -> None:
        """It sends none."""

    def members_json(self) -> bytes:
        return b"[]"

    def version_json(self) -> bytes:
        return b"{}"  # the cluster keeps its version while that of a member is unknown
