"""Corruption checks: compares the data of all members by their HashKV at the same revision.

There are three optional checks. The initial check runs before a member takes a leader's entries, and again before it
serves clients; the member does not start if its data differ from the others'. The periodic check runs on the leader
and raises the CORRUPT alarm for each member whose data differ from the leader's, which stops all writes to
the cluster. Members that do not answer are logged and skipped.
The third check compares the hashes that all members have stored at their compactions.

Source: etcd ``server/etcdserver/corrupt.go``. etcd 3.5 raises the alarm for member 0, because it does not decide which
member is corrupt.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import orjson
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import CompactedError, FutureRevisionError, InconsistentDataError, KVError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import CORRUPT, AlarmRequest
from twistedkv.protocols.http import JSON, CompleteResponse, HeaderFields, error_text
from twistedkv.protocols.peer.interfaces import PeerReply
from twistedkv.raft.messages import Role
from twistedkv.raft.node import RaftNode
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.member import Member
from twistedkv.server.parts import ClusterParts
from twistedkv.server.peersite import PeerRequest, ask_others
from twistedkv.server.persistence.sweeper import HASHED_ROWS, CompactionSweeper, installed_in
from twistedkv.state.apply import Alarms
from twistedkv.storage.backend import BackendError
from twistedkv.storage.mvcc.hashkv import KVHash

HASHKV_PATH: Final = "/members/hashkv"
HASH_TIMEOUT_S: Final = 60.0  # The time for another member to hash all its data. etcd uses its normal request timeout.

_PREFIX: Final = "etcdserver: "  # The prefix of a KVError's text. Members leave it out in answers to each other.
_COMPACTED: Final = CompactedError.text.removeprefix(_PREFIX)
_FUTURE: Final = FutureRevisionError.text.removeprefix(_PREFIX)
_CONTENT_TYPE: Final = (("Content-Type", "application/json"),)
_SAME: Final = "the data at revision {revision} is the same as on {peers}"
_NO_MESSAGE: Final = error_text(400, "error unmarshalling request")

_log = Logger()


class MemberHash(NamedTuple):
    """The hash of a member's data. Hashes are comparable if they are for the same revision and compact revision."""

    revision: int  # The member's current revision.
    hash: int  # The CRC-32C of the data at the requested revision.
    compact_revision: int  # This is -1 if there was never a compaction.
    alternative: int | None = None  # See KVHash.alternative. It is not sent to other members.

    def accepts(self, theirs: MemberHash) -> bool:
        """Whether another member's hash is one of the same data, made either on request or during a compaction."""
        return theirs.hash in (self.hash, self.alternative)


HashAt = Callable[[int], Awaitable[MemberHash]]  # This is hash_at() for one member.


async def hash_at(member: Member, revision: int) -> MemberHash:
    """Hash a member's data at a revision; 0 means the current one.

    If a hash was stored at a recent compaction to that revision, this returns it. So members can be compared even if
    some of them have compacted further since.

    Raises:
        CompactedError: the revision is compacted.
        FutureRevisionError: this member does not have it yet.
        BackendError: the database cannot be read.
    """
    state, metrics = member.state, member.metrics
    store, kept = state.applier.store, state.sweeper.hashes.get(revision)
    if revision and kept is not None:  # Unlike in etcd, 0 always means the current revision.
        return MemberHash(store.revision, kept.value, kept.compacted, kept.alternative)
    while True:
        current, compacted = store.revision, store.compacted
        if 0 < revision < compacted:
            raise CompactedError
        if revision > current:
            raise FutureRevisionError
        began_s = member.reactor.seconds()
        # For a negative revision, etcd returns the hash of no data instead of an error.
        applied_index, pin = state.applier.applied_index, state.sweeper.pin()
        try:
            hashing = KVHash(revision or current, compacted, pinned=True)
            more = await state.database.run_after_flush(hashing.advance, HASHED_ROWS)
            while more:  # These steps do not flush, which would cost a transaction for each page.
                more = await state.database.run(hashing.advance, HASHED_ROWS)
        finally:
            state.sweeper.unpin(pin)
        metrics.hash_rev.observe(member.reactor.seconds() - began_s)
        installed = await state.database.run(installed_in)
        if installed <= applied_index:  # A higher index means that a snapshot has replaced the rows during the hashing.
            return MemberHash(current, hashing.value, compacted, hashing.alternative)
        if installed > state.applier.applied_index:
            raise BackendError("a snapshot is replacing the state")


async def answer_hash(request: PeerRequest, *, own_hash: HashAt, cluster_id: int) -> CompleteResponse:
    """Answer a GET request for :data:`HASHKV_PATH` on the peer port: the hash at the revision in its JSON body."""
    try:
        revision = _asked_revision(request.body)
    except ValueError:
        return _NO_MESSAGE
    try:
        found = await own_hash(revision)
    except (KVError, BackendError) as error:
        _log.warn("cannot hash revision {revision} for a member: {error}", revision=revision, error=error)
        return error_text(400, str(error).removeprefix(_PREFIX))
    fields = HeaderFields([(b"X-Etcd-Cluster-Id", b"%x" % cluster_id), *JSON.pairs])
    return CompleteResponse(200, fields, _encode(found, revision or found.revision))


async def ask_hashes(cluster: ClusterParts, revision: int) -> dict[int, MemberHash]:
    """Ask all other members for their hash at a revision. Returns the hashes that arrive, by member id."""
    body = orjson.dumps({"revision": revision})
    return await ask_others(cluster, HASHKV_PATH, _decode, body, _CONTENT_TYPE, HASH_TIMEOUT_S)


@dataclass(kw_only=True, eq=False)
class MemberComparison(PeriodicTask):
    """Calls :meth:`compare` periodically while this member is the leader.

    Args:
        interval_s: 0 turns the periodic comparison off.
    """

    cluster: ClusterParts
    node: RaftNode
    alarms: Alarms
    proposer: Proposer
    clock: IReactorTime
    interval_s: float

    expected_errors = (KVError, BackendError)

    def __post_init__(self) -> None:
        super().__init__(self.clock, self.interval_s)

    def startService(self) -> None:
        if self.interval_s > 0:
            _log.info("comparing the members' data every {interval} s", interval=self.interval_s)
            super().startService()

    async def check(self) -> None:
        """Compare the members if this one is the leader."""
        if self.node.role is Role.LEADER:
            await self.compare()

    def report(self, error: BaseException) -> None:
        _log.warn("cannot compare the members' data: {error!r}", error=error)

    async def compare(self) -> None:
        """Compare the members once."""
        raise NotImplementedError

    async def _raise_alarm(self, member_id: int) -> None:
        """Raise the CORRUPT alarm for a member, unless it is raised; 0 stands for an unknown member."""
        if not any(alarm.memberID == member_id for alarm in self.alarms.listed(CORRUPT)):
            alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member_id, alarm=CORRUPT)
            await self.proposer.propose_request(InternalRaftRequest(alarm=alarm))


@dataclass(kw_only=True, eq=False)
class CorruptionCheck(MemberComparison):
    """Compares this member's data with the other members', initially and periodically."""

    own_hash: HashAt
    reads: ReadIndexQueue

    _asked_leaders: set[int] = field(default_factory=set)
    _released: DeferredGroup[None] = field(default_factory=DeferredGroup)
    _committed_at_start = 0
    _is_holding = False

    def hold_entries(self) -> None:
        """Accept no entries until the leader's data was compared with this member's. Call this before Raft starts.

        Members that have lost their data bootstrap a cluster with the same IDs, so Raft would accept that
        cluster's entries. etcd compares before it starts Raft, and so waits for unreachable members, and misses those
        that start later.
        """
        self._is_holding = True
        self._committed_at_start = self.node.log.committed
        self.cluster.replication.hold_entries(self._on_held)

    def _on_held(self, leader: int) -> None:
        has_replayed = self.cluster.replication.applier.applied_index >= self._committed_at_start
        if has_replayed and leader not in self._asked_leaders:
            self._asked_leaders.add(leader)
            comparing = Deferred.fromCoroutine(self._compare_with_leader(leader))
            comparing.addErrback(self._not_compared).addCallback(self._release)

    async def _compare_with_leader(self, leader: int) -> None:
        async def ask(revision: int) -> MemberHash:
            body, peers = orjson.dumps({"revision": revision}), self.cluster.peers
            return _decode(await peers.ask(leader, "GET", HASHKV_PATH, body, _CONTENT_TYPE, HASH_TIMEOUT_S))

        ours = await self.own_hash(0)
        revision = ours.revision
        if revision == 1:  # This member has no data.
            return
        try:
            theirs = await ask(revision)
        except FutureRevisionError:
            theirs = await ask(0)
            revision = theirs.revision
            ours = await self.own_hash(revision)
        if theirs.compact_revision != ours.compact_revision:
            raise CompactedError
        if not ours.accepts(theirs):
            raise self._inconsistency(revision, [f"{leader:x}"])
        _log.info(_SAME, revision=revision, peers=f"{leader:x}")

    def _not_compared(self, failure: Failure) -> None:
        if failure.check(InconsistentDataError):
            self.cluster.replication.lifecycle.halt(failure)
        elif not self.cluster.replication.lifecycle.stopped:
            _log.warn("cannot compare data with the leader before catching up: {error!r}", error=failure.value)

    def _release(self, _: None = None) -> None:
        if not self.cluster.replication.lifecycle.stopped:
            self._is_holding = False
            self.cluster.replication.hold_entries(None)
            self._released.fire(None)

    def _inconsistency(self, revision: int, peers: list[str]) -> InconsistentDataError:
        return InconsistentDataError(
            f"{self.cluster.member_id:x} found data inconsistency with peers: at revision {revision} it holds "
            f"something else than {', '.join(peers)}"
        )

    async def check_initially(self) -> None:
        """Finish the initial check, when the member has caught up.

        Raises:
            InconsistentDataError: the data differ from another member's.
            BackendError: our own database cannot be read.
        """
        if self._is_holding and self._asked_leaders:
            await self._released.add()
        # This needs no common history. A learner is exempt, because a sole voter may answer with an old index.
        is_voter = self.cluster.member_id in self.node.configuration.all_voters
        if is_voter and 0 < self.reads.confirmed_index < self._committed_at_start:
            raise InconsistentDataError(
                f"{self.cluster.member_id:x} found data inconsistency with peers: it has committed index "
                f"{self._committed_at_start}, the leader only {self.reads.confirmed_index}"
            )
        self._release()
        ours = await self.own_hash(0)
        differing: list[str] = []
        agreeing: list[str] = []
        for peer, theirs in (await ask_hashes(self.cluster, ours.revision)).items():
            if theirs.compact_revision != ours.compact_revision:
                _log.warn(
                    "cannot compare data with member {peer:x}: its compact revision is {theirs}, ours is {ours}",
                    peer=peer,
                    theirs=theirs.compact_revision,
                    ours=ours.compact_revision,
                )
            elif not ours.accepts(theirs):
                differing.append(f"{peer:x}")
            else:
                agreeing.append(f"{peer:x}")
        if differing:
            raise self._inconsistency(ours.revision, differing)
        if agreeing:
            _log.info(_SAME, revision=ours.revision, peers=", ".join(agreeing))

    async def compare(self) -> None:
        """Compare the data once: raise the alarm for each member whose data differ from this leader's.

        Raises:
            KVError, BackendError: this member cannot hash its own data, or cannot confirm that its state is current.
        """
        ours = await self.own_hash(0)
        hashes = await ask_hashes(self.cluster, ours.revision)
        await self.reads.until_readable()  # After this, no other member can be ahead of this one.
        now = await self.own_hash(0)
        if now.hash != ours.hash and (now.revision, now.compact_revision) == (ours.revision, ours.compact_revision):
            _log.error("this member's data changed at revision {revision}", revision=now.revision)
            await self._raise_alarm(self.cluster.member_id)
        for peer, theirs in hashes.items():
            problem = _difference(theirs, ours, now)
            if problem:
                _log.error(
                    "the data of member {peer:x} differ from the leader's: {problem}", peer=peer, problem=problem
                )
                await self._raise_alarm(peer)
        _log.info("compared the data of {count} other members", count=len(hashes))


@dataclass(kw_only=True, eq=False)
class CompactionHashCheck(MemberComparison):
    """Raises the CORRUPT alarm for each member whose hash of a compaction differs from the majority's.

    If one member has this check (``CompactHashCheck``), all members hash their data at every compaction. The check
    itself reads no data.
    """

    sweeper: CompactionSweeper

    _checked = 0  # All members had the same hash at this revision.

    async def compare(self) -> None:
        """Compare the hashes of the newest compaction that all members have.

        Raises:
            KVError: an alarm cannot be proposed.
        """
        if not self.cluster.other_ids():
            return
        newest_first = list(reversed(self.sweeper.hashes.values()))
        for ours in newest_first:
            if ours.revision <= self._checked or await self._compare_with(ours):
                return

    async def _compare_with(self, ours: KVHash) -> bool:
        """Compare the hashes of one compaction. Returns False if some members do not have it."""
        others = len(self.cluster.other_ids())
        answers = await ask_hashes(self.cluster, ours.revision)
        holders = defaultdict(list, {ours.value: [self.cluster.member_id]})
        for member_id, theirs in answers.items():
            # With another compact revision, the answer is not the hash of this compaction.
            if theirs.compact_revision == ours.compacted:
                holders[ours.value if theirs.hash == ours.alternative else theirs.hash].append(member_id)
        if len(holders) == 1:
            if len(holders[ours.value]) <= others:
                return False
            self._checked = ours.revision
            _log.info("all members had the same data at the compaction to revision {revision}", revision=ours.revision)
            return True
        majority = max(holders.values(), key=len)
        known = len(majority) > (others + 1) // 2
        found = {f"{member_id:x}": value for value, ids in holders.items() for member_id in ids}
        _log.error(
            "the members' data differ at the compaction to revision {revision}: {hashes}",
            revision=ours.revision,
            hashes=found,
        )
        corrupt = [member_id for ids in holders.values() if ids is not majority for member_id in ids] if known else [0]
        for member_id in corrupt:
            await self._raise_alarm(member_id)
        return True


def _difference(theirs: MemberHash, ours: MemberHash, now: MemberHash) -> str:
    """Describe how a member's data differ from the leader's; empty if no difference is proven.

    Args:
        theirs: the member's hash at ``ours.revision``.
        ours: the leader's hash before the member was asked.
        now: the leader's hash afterwards, when its state included all acknowledged writes.
    """
    if theirs.revision > now.revision:
        return f"it has revision {theirs.revision}, the leader only {now.revision}"
    if theirs.compact_revision > now.compact_revision:
        return f"it is compacted up to {theirs.compact_revision}, the leader only to {now.compact_revision}"
    if theirs.compact_revision == ours.compact_revision and not ours.accepts(theirs):
        return f"at revision {ours.revision} its hash is {theirs.hash}, the leader's {ours.hash}"
    return ""


def _asked_revision(body: bytes) -> int:
    """The revision in the JSON of a request; 0 if it has none.

    Raises:
        ValueError: the request is invalid.
    """
    fields = orjson.loads(body)
    revision = (fields.get("revision") or 0) if isinstance(fields, dict) else None
    if type(revision) is not int:
        raise ValueError("no revision")
    return revision


def _encode(found: MemberHash, hash_revision: int) -> bytes:
    """Encode a HashKVResponse like Go's ``encoding/json``, which omits fields that are zero."""
    fields: dict[str, Any] = {"header": {"revision": found.revision}}
    if found.hash:
        fields["hash"] = found.hash
    if found.compact_revision:
        fields["compact_revision"] = found.compact_revision
    fields["hash_revision"] = hash_revision
    return orjson.dumps(fields)


def _decode(reply: PeerReply) -> MemberHash:
    """Decode another member's answer.

    Raises:
        CompactedError, FutureRevisionError: the member no longer has that revision, or not yet.
        ValueError: any other error, or an invalid answer.
    """
    if reply.status != 200:
        if reply.status == 400 and _COMPACTED in reply.text:
            raise CompactedError
        if reply.status == 400 and _FUTURE in reply.text:
            raise FutureRevisionError
        raise ValueError(f"status {reply.status} {reply.text}")
    fields = orjson.loads(reply.body)
    try:
        numbers = (fields["header"]["revision"], fields.get("hash", 0), fields.get("compact_revision", 0))
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError("invalid answer") from error
    if not all(isinstance(number, int) for number in numbers):
        raise ValueError("invalid answer")
    return MemberHash(*numbers)
