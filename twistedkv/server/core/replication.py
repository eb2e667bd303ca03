"""Exchanges Raft messages and snapshots with the other members, and keeps track of who they are.

The transport calls this object for incoming messages (see :class:`twistedkv.protocols.peer.receiver.PeerReceiver`), the
drive loop for outgoing ones. There are two member lists: ``committed`` changes as soon as an entry is committed, and
Raft and the transport use it; the one in the replicated state changes when the entry is applied. Both accept and refuse
the same changes in the same order.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import KVError, RemovedError
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeV2
from twistedkv.protocols.peer.interfaces import PeerTransport
from twistedkv.raft import confchange, learnersnapshot
from twistedkv.raft.messages import PROPOSALS, Entry, Message, MessageType
from twistedkv.raft.node import RaftNode
from twistedkv.server.core.forwarded import ForwardedProposals
from twistedkv.server.core.histories import MemberHistories
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.persistence.walownership import WALOwnership
from twistedkv.server.snapshot.receiver import IncomingSnapshot, IncomingSnapshots
from twistedkv.server.snapshot.sender import SNAPSHOT_RETRY_S, OutgoingSnapshots
from twistedkv.server.versions.reported import ReportedRelease
from twistedkv.state.apply import Applier
from twistedkv.state.cluster.members import members_json
from twistedkv.state.cluster.versions import versions_json
from twistedkv.storage.keyring import Keyring

_FROM_LEADER = (MessageType.APPEND, MessageType.HEARTBEAT, MessageType.SNAPSHOT)

_log = Logger()


@dataclass(eq=False)
class Replicator:
    """Connects the Raft node with the transport."""

    me: int
    node: RaftNode
    applier: Applier
    incoming: IncomingSnapshots
    lifecycle: Lifecycle
    ownership: WALOwnership | None
    keyring: Keyring | None
    election_timeout_ms: int
    member_histories: MemberHistories

    def __post_init__(self) -> None:
        self.committed = self.applier.membership.copy()
        self._recently_served: set[int] = set()  # Voters that have asked this learner for its state.
        self._routes: dict[MessageType, Callable[[Message], None]] = {}
        self._on_held: Callable[[int], None] | None = None

    def connect(
        self, peers: PeerTransport, forwarded: ForwardedProposals, release: ReportedRelease, outgoing: OutgoingSnapshots
    ) -> None:
        """Set the remaining parts, which can only be created after this object. Call this before :meth:`start`."""
        self.forwarded = forwarded
        self._peers = peers
        self._release = release
        self._outgoing = outgoing

    def route(self, kind: MessageType, receive: Callable[[Message], None]) -> None:
        """Pass the messages of a type that is not for Raft to ``receive``. Call this before :meth:`start`."""
        self._routes[kind] = receive

    def hold_entries(self, on_held: Callable[[int], None] | None) -> None:
        """Drop entries and snapshots, which the leader repeats, and call ``on_held`` with its ID. None ends that."""
        self._on_held = on_held

    def start(self) -> None:
        """Add all other members to the transport."""
        for member in self.committed.listed():
            self._set_peer(member.id, member.peer_urls)

    def stop(self) -> None:
        """Stop sending snapshots. The transport is stopped by its owner."""
        self._outgoing.stop()

    def leader_has_fast_reads(self) -> bool:
        """Whether the leader is this member, or has announced that read requests may overlap and have a term."""
        if self.node.leader == self.me:
            return True
        version = self._peers.version(self.node.leader)
        return version is not None and version.has_extensions

    def leader_has_bound_proposals(self) -> bool:
        """Whether the leader is this member, or has announced that it accepts proposals that are bound to its term.

        Its last announcement counts while it is disconnected, because that is when proposals are lost.
        """
        leader = self.node.leader
        if leader == self.me:
            return True
        version = self._peers.version(leader) or self._release.others.known().get(leader)
        return version is not None and version.has_extensions

    def takes_early_commits(self, member_id: int) -> bool:
        """Whether a member has announced, on the streams that are open now, that it takes early commit indexes."""
        version = self._peers.version(member_id)
        return version is not None and version.has_extensions

    def may_be_ahead_of_leader(self) -> bool:
        """Whether this member may apply an entry before its leader has committed it."""
        node = self.node
        is_partner = node.leader in node.quorum_partners and self.me in node.configuration.all_voters
        return is_partner and self.takes_early_commits(node.leader)

    # --- from Raft ---------------------------------------------------------------------------------

    def send(self, messages: Sequence[Message]) -> None:
        """Send Raft messages, including snapshots."""
        others: list[Message] = []
        for message in messages:
            if message.type is MessageType.SNAPSHOT:
                self._outgoing.send(message)
            else:
                others.append(message)
        self._peers.send(others if len(others) <= len(self.committed.members) else _without_overtaken(others))

    def members_committed(self, entry: Entry) -> None:
        """Tell Raft and the transport about a committed membership change, before it is applied.

        All members ignore a change that is invalid for the current members (etcd ``server.go``, applyConfChange).
        """
        change = confchange.decode(entry)
        if isinstance(change, ConfChangeV2):
            self.node.apply_conf_change(change)
            return
        try:
            self.committed.check(change)
        except (KVError, ValueError) as error:
            _log.info("ignoring the membership change at index {index}: {error}", index=entry.index, error=error)
            self.node.apply_conf_change(ConfChange(id=change.id, type=change.type, node_id=0))
            return
        before = self.committed.members.get(change.node_id)
        member = self.committed.apply(change)
        self.node.apply_conf_change(change)
        if member is not None:
            self._set_peer(member.id, member.peer_urls)
            if before is not None and before.peer_urls != member.peer_urls:
                # The transport drops a snapshot on its way to the old URLs without reporting it.
                self._outgoing.end(member.id)
                self.snapshot_failed(member.id)
        else:
            self._remove_peer(change.node_id)

    def restored(self) -> None:
        """Update the members after a snapshot has replaced the state."""
        before, now = self.committed, self.applier.membership
        self.committed = now.copy()
        for member in before.members.values():
            if member.id not in now.members:
                self._remove_peer(member.id)
            elif member.peer_urls != now.members[member.id].peer_urls:
                self._outgoing.end(member.id)
        self.member_histories.record()
        self.start()

    def wants_snapshot(self, message: Message) -> bool:
        """Whether Raft still needs the snapshot that it requested with this message."""
        return not self.lifecycle.stopped and message.term == self.node.term and message.to in self.node.progress

    def snapshot_failed(self, member_id: int) -> None:
        """Tell Raft that this member did not get its snapshot. Raft then requests another one."""
        self.node.report_snapshot(member_id, failed=True)
        self.lifecycle.wake()

    # --- from the transport; see PeerReceiver ------------------------------------------------------

    def received(self, message: Message) -> None:
        self._step(message)
        self.lifecycle.wake()

    def received_all(self, messages: Sequence[Message]) -> None:
        for message in messages:
            self._step(message)
        self.lifecycle.drive_now()

    def _step(self, message: Message) -> None:
        if self.lifecycle.stopped:
            return
        try:
            if message.type in self._routes:
                self._routes[message.type](message)
            elif self.ownership is not None and not self.ownership.is_certain:
                pass  # Another process may have taken over the WAL, so this Raft node must not act.
            elif self._on_held is not None and message.type in _FROM_LEADER:
                if message.type is MessageType.HEARTBEAT:  # Without a response, the leader could lose its quorum.
                    self.node.step(replace(message, commit=0))
                self._on_held(message.sender)
            elif message.type in PROPOSALS:
                self.forwarded.add(message)
            elif learnersnapshot.is_request(message):
                self._share_state(message)
            # A learner's state that arrives here is too late for a repair. The drive loop deletes its file.
            elif not learnersnapshot.is_state(message):
                self.node.step(message)
        except Exception:
            self.lifecycle.halt(Failure())

    def snapshot_begin(self, message: Message, crc32c: int | None) -> IncomingSnapshot:
        return self.incoming.begin(message, crc32c, self.received)

    def unreachable(self, member_id: int) -> None:
        if not self.lifecycle.stopped:
            self.node.report_unreachable(member_id)

    def refused(self, member_id: int) -> None:
        node, ownership = self.node, self.ownership
        if member_id != node.leader or self.lifecycle.stopped or (ownership is not None and not ownership.is_certain):
            return
        # After an early election, leases are only safe if both the old and the new leader expect one, and if the new
        # one extends them for as long as the old one may renew them.
        versions = self._release.others.known()
        able = {member for member in versions if versions[member].election_timeout_ms == self.election_timeout_ms}
        if node.configuration.all_voters <= able | {self.me}:
            node.report_refused(member_id)
            if node.is_failing_over:
                _log.warn("cannot reconnect to the leader {leader:x}; starting a failover", leader=member_id)
                self.lifecycle.wake()

    def snapshot_sent(self, member_id: int, ok: bool) -> None:
        self._outgoing.end(member_id, delivered=ok and not self.lifecycle.stopped)
        if self.lifecycle.stopped:
            return
        if ok:
            self.node.report_snapshot(member_id, failed=False)
            self.lifecycle.wake()
        else:
            self.lifecycle.later(SNAPSHOT_RETRY_S, self.snapshot_failed, member_id)

    def removed(self) -> None:
        self.lifecycle.halt(Failure(RemovedError()))

    def is_removed(self, member_id: int) -> bool:
        return member_id in self.committed.removed

    def histories(self) -> str:
        return self.member_histories.announcement()

    def admit(self, member_id: int, histories: str) -> str | None:
        return self.member_histories.admit(member_id, histories, is_checking=self._on_held is not None)

    def members_json(self) -> bytes:
        return members_json(self.applier.membership.listed())

    def version_json(self) -> bytes:
        key_id = self.keyring.current if self.keyring else ""
        return versions_json(self._release.server, self._release.cluster, self.committed.max_learners, key_id)

    def _share_state(self, request: Message) -> None:
        voter = request.sender
        snapshot = learnersnapshot.answer(self.node, request)
        if snapshot is not None and voter not in self._recently_served:
            self._recently_served.add(voter)
            self.lifecycle.later(SNAPSHOT_RETRY_S, self._recently_served.discard, voter)
            self._outgoing.send(snapshot)

    def _set_peer(self, member_id: int, urls: Sequence[str]) -> None:
        if member_id == self.me:
            return
        try:
            self._peers.set_peer(member_id, urls)
        except ValueError as error:
            _log.error("member {member:x} has invalid URLs {urls}: {error}", member=member_id, urls=urls, error=error)

    def _remove_peer(self, member_id: int) -> None:
        self._peers.remove_peer(member_id)
        self._outgoing.end(member_id)


def _without_overtaken(messages: Sequence[Message]) -> list[Message]:
    """Remove empty appends if the next append to the same member makes them redundant.

    A leader that commits entries and gets new ones at the same time sends each follower an empty append with the commit
    index, and then another with the entries. The follower would have to answer both.
    """
    kept: list[Message] = []
    last: dict[int, int] = {}  # The position of the last append to each member.
    for message in messages:
        if message.type is MessageType.APPEND:
            position = last.get(message.to)
            if position is not None:
                before = kept[position]
                if not before.entries and (before.index, before.log_term, before.term) == (
                    message.index,
                    message.log_term,
                    message.term,
                ):
                    kept[position] = message
                    continue
            last[message.to] = len(kept)
        kept.append(message)
    return kept
