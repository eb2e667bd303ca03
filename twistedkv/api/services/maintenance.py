"""The Maintenance service: alarms, status, hashes, defragmentation, snapshots, downgrade.

Source: etcd ``server/etcdserver/api/v3rpc/maintenance.go``.
"""

from collections.abc import Awaitable, Callable, Coroutine, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import google_crc32c
from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.interfaces import IReactorTime

from twistedkv.errors import (
    APPLY_WAITS,
    DATABASE_FAILS,
    LOG_FAILS,
    BadLeaderTransfereeError,
    Code,
    NoLeaderError,
    NotLeaderError,
    RPCError,
    TooManyRequestsError,
)
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.membership_pb2 import DowngradeInfoSetRequest
from twistedkv.pb.methods import ALARM, DEFRAGMENT, DOWNGRADE, HASH, HASH_KV, MOVE_LEADER, SNAPSHOT, STATUS
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.raft.messages import Role
from twistedkv.raft.node import RaftNode
from twistedkv.raft.state import StuckReason
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.core.watchdog import Watchdog
from twistedkv.server.etcdfiles.writer import sorted_keys
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.server.persistence.quota import DatabaseQuota
from twistedkv.server.persistence.sweeper import HASHED_ROWS, CompactionSweeper
from twistedkv.server.persistence.walwriter import WALWriter
from twistedkv.server.replies import ResponseHeaders, answer_when, replying, with_database
from twistedkv.server.tasks.corruption import MemberHash
from twistedkv.server.versions.reported import ReportedRelease
from twistedkv.server.versions.v2guard import V2Guard
from twistedkv.state.apply import META_INSTALLED, Applier
from twistedkv.storage.backend import Backend, BackendError, Bucket, DatabaseUnavailableError, Size, last_of
from twistedkv.storage.mvcc.encoding import encode_rows, interleaved
from twistedkv.storage.mvcc.store import META_REVISION
from twistedkv.storage.paging import scan_page

# At most this many hashes and defragmentations run at a time. While the database hangs, they remain even after their
# clients have left.
MAX_JOBS: Final = 32
SIZE_TIMEOUT_S: Final = 2.0  # Clients wait five seconds for the status.

# Members divide the recent v2 events into records differently, and etcd's Hash does not include v2 keys.
_NOT_HASHED = (Bucket.META, Bucket.DIRECTORY, Bucket.DIRECTORY_EVENTS)


def alarm_text(member_id: int, kind: int) -> str:
    """An alarm as Go prints the protobuf message, including the trailing space, because clients search for it."""
    return f"memberID:{member_id} alarm:{pb.AlarmType.Name(kind)} "


@dataclass(kw_only=True, eq=False)
class MaintenanceService:
    """Implements the Maintenance service."""

    applier: Applier
    clock: IReactorTime
    database: MemberDatabase
    guard: V2Guard
    hash_at: Callable[[int], Coroutine[Any, Any, MemberHash]]  # Hashes all keys at a revision.
    headers: ResponseHeaders
    metrics: Metrics
    node: RaftNode
    on_leader_chosen: Callable[[int], None]  # Keeps automatic transfers from undoing an operator's choice.
    proposer: Proposer
    quota: DatabaseQuota
    reads: ReadIndexQueue
    release: ReportedRelease
    send_snapshot: Callable[[Call], Coroutine[Any, Any, None]]
    sweeper: CompactionSweeper
    transfer: Callable[[int], Deferred[int]]  # Makes another member the leader.
    wal_writer: WALWriter
    watchdog: Watchdog

    def __post_init__(self) -> None:
        self._jobs = 0
        self._pass_began_at: int | None = None  # The compact revision when an unfinished defragmentation began.

    def methods(self) -> list[ServerMethod]:
        """The methods of this service, for the method table."""
        return [
            ServerMethod(ALARM, replying(self._alarm, to_the_end=True)),
            ServerMethod(STATUS, replying(self._status, to_the_end=True)),
            ServerMethod(DEFRAGMENT, replying(self._defragment, to_the_end=True)),
            ServerMethod(HASH, replying(self._hash, to_the_end=True)),
            ServerMethod(HASH_KV, replying(self._hash_kv, to_the_end=True)),
            ServerMethod(SNAPSHOT, self._snapshot),
            ServerMethod(MOVE_LEADER, replying(self._move_leader, to_the_end=True)),
            ServerMethod(DOWNGRADE, replying(self._downgrade, to_the_end=True)),
        ]

    async def _alarm(self, call: Call) -> bytes:
        """Maintenance.Alarm. Even a listing goes through the log, so that the result is linearizable.

        Everybody may list alarms; changing them needs the root role.
        """
        request = pb.AlarmRequest.FromString(call.message)
        if request.action not in pb.AlarmRequest.AlarmAction.values():
            raise RPCError(Code.INVALID_ARGUMENT, "etcdserver: unknown alarm action")  # etcd 3.5 crashes on it.
        if request.action != pb.AlarmRequest.GET:
            self.applier.auth.check_admin(call.caller)
        return await self.proposer.propose_request(InternalRaftRequest(alarm=request))

    async def _status(self, call: Call) -> bytes:
        """Report this member's current state, also while its database is unavailable."""
        size, failure = await self._measure()
        downgrade, me = self.applier.downgrade, self.applier.membership.members.get(self.node.config.id)
        response = pb.StatusResponse(
            version=self.release.server,
            dbSize=size.total,
            leader=self.node.leader,
            raftIndex=self.node.commit,
            raftTerm=self.node.term,
            raftAppliedIndex=self.applier.applied_index,
            dbSizeInUse=size.in_use,
            isLearner=me is not None and me.is_learner,
            storageVersion=self.release.storage,
            dbSizeQuota=self.quota.limit_bytes,
            downgradeInfo=pb.DowngradeInfo(enabled=downgrade.enabled, targetVersion=downgrade.target),
        )
        if not self.node.leader:
            response.errors.append(NoLeaderError.text)
        response.errors.extend(alarm_text(alarm.memberID, alarm.alarm) for alarm in self.applier.alarms.listed())
        if waiting := self.guard.waiting_text():
            response.errors.append(waiting)
        may_know = self.applier.auth.is_admin(call.caller)  # The reasons may name the database server.
        reasons = {DATABASE_FAILS: failure, LOG_FAILS: self.wal_writer.failure}
        if self.watchdog.is_stuck:
            reasons[LOG_FAILS if self.watchdog.stuck is StuckReason.WRITING else APPLY_WAITS] = self.watchdog.reason
        for text, reason in reasons.items():
            if reason:
                response.errors.append(f"{text}: {reason}" if may_know else text)
        return self.headers.now() + response.SerializeToString()

    async def _measure(self) -> tuple[Size, str | None]:
        """Return the size of the database, and the reason if it rejects writes.

        If it fails, the last known size is used.

        This does not wait for pending writes: they would block this call while the disk is full.
        """
        silent_s = self.database.silent_s
        if silent_s >= SIZE_TIMEOUT_S:  # One more call would only wait behind the one that hangs.
            return self.quota.size, self.database.failure or f"no answer for {silent_s:.0f} s"
        measuring: Deferred[Size] = self.database.run(lambda backend: backend.size())
        try:
            size = await measuring.addTimeout(SIZE_TIMEOUT_S, self.clock)
        except TimeoutError:
            return self.quota.size, self.database.failure or f"no answer within {SIZE_TIMEOUT_S:g} s"
        except BackendError as error:
            return self.quota.size, self.database.failure or str(error)
        return size, self.database.failure

    def _run_job[T](self, job: Callable[[], Awaitable[T]]) -> Deferred[T]:
        """Run a job that needs the database. It counts towards :data:`MAX_JOBS` even after its call has ended."""

        async def counted() -> T:
            if self._jobs >= MAX_JOBS:
                raise TooManyRequestsError
            self._jobs += 1
            try:
                return await job()
            finally:
                self._jobs -= 1

        return with_database(self.database, lambda: Deferred.fromCoroutine(counted()))

    async def _hash_kv(self, call: Call) -> bytes:
        """Hash all keys as of a revision, without compacted revisions."""
        revision = pb.HashKVRequest.FromString(call.message).revision
        await self.reads.catch_up_as_leader()
        found = await self._run_job(partial(self.hash_at, revision))
        response = pb.HashKVResponse(
            hash=found.hash, compact_revision=found.compact_revision, hash_revision=revision or found.revision
        )
        return self.headers.at(found.revision) + response.SerializeToString()

    async def _hash(self, call: Call) -> bytes:
        """Hash the whole database. Only members of the same version have comparable hashes."""
        began_s = self.clock.seconds()
        value = await self._run_job(partial(self._hash_in_steps, call))
        self.metrics.hash.observe(self.clock.seconds() - began_s)
        return self.headers.now() + pb.HashResponse(hash=value).SerializeToString()

    async def _hash_in_steps(self, call: Call) -> int:
        """Run :func:`_hash_everything` while no compaction deletes rows. Ends early if the client goes away."""
        steps = _hash_everything(self.database.backend)
        await self.sweeper.hold_in_turn()
        try:
            value: int | None = await self.database.run_after_flush(lambda _: next(steps))
            while value is None and not call.done:
                value = await self.database.run(lambda _: next(steps))
        finally:
            self.sweeper.release()
        return value or 0

    async def _defragment(self, call: Call) -> bytes:
        """Free unused space in small steps, so that writes can continue in between."""
        began_s = self.clock.seconds()
        self.database.count_defragmentation(1)
        try:
            await self._defragment_in_steps(call)
            # Otherwise the old size could raise the alarm NOSPACE again, right after the client has disarmed it.
            await self.quota.refresh()
        except DatabaseUnavailableError:
            raise
        except BackendError as error:  # Only the operator may defragment, and needs to know what prevents it.
            raise RPCError(Code.UNKNOWN, str(error)) from error
        finally:
            self.database.count_defragmentation(-1)
        self.metrics.backend_defrag.observe(self.clock.seconds() - began_s)
        return b""

    async def _defragment_in_steps(self, call: Call) -> None:
        """Free the space of all compactions so far. Ends early if the client goes away.

        The backend continues the pass of a client that has gone away. If that began before the last compaction, it may
        have missed some space, so another pass follows.
        """
        compacted = self.applier.store.compacted
        await self._run_job(partial(self.sweeper.swept, compacted))  # Only a physical compaction has waited for this.
        step = partial(self.database.run_after_flush, lambda backend: backend.defragment())
        while not call.done:
            began_at = self._pass_began_at = compacted if self._pass_began_at is None else self._pass_began_at
            if await self._run_job(step):
                self._pass_began_at = None
                if began_at >= compacted:
                    return

    def _snapshot(self, call: Call) -> None:
        """Send a copy of the state as an etcd database file."""
        began_s = self.clock.seconds()

        def sent(_: None) -> None:
            if not call.done:
                self.metrics.backend_snapshot.observe(self.clock.seconds() - began_s)
                call.finish()

        answer_when(with_database(self.database, lambda: Deferred.fromCoroutine(self.send_snapshot(call))), call, sent)

    async def _move_leader(self, call: Call) -> bytes:
        """Transfer leadership, if this member is the leader. Responds once the target leads, or fails after a timeout.

        etcd waits as long as the client does. We use the normal request timeout, because Raft also stops trying.
        """
        if self.node.role is not Role.LEADER:
            raise NotLeaderError
        target = self.applier.membership.members.get(pb.MoveLeaderRequest.FromString(call.message).targetID)
        if target is None or target.is_learner:
            raise BadLeaderTransfereeError
        self.on_leader_chosen(target.id)
        if target.id != self.node.config.id:
            moved = self.transfer(target.id)
            call.on_cancel = moved.cancel
            await moved
        return b""

    async def _downgrade(self, call: Call) -> bytes:
        """Validate, start or cancel a downgrade. The leader carries it out."""
        request = pb.DowngradeRequest.FromString(call.message)
        if request.action not in pb.DowngradeRequest.DowngradeAction.values():
            raise RPCError(Code.UNKNOWN, "etcdserver: unknown method")
        await self.reads.until_readable()
        applier = self.applier
        change = DowngradeInfoSetRequest(enabled=False)
        if request.action != pb.DowngradeRequest.CANCEL:
            target = applier.downgrade.check_start(request.version, applier.cluster_version)
            change = DowngradeInfoSetRequest(enabled=True, ver=target)
        if request.action != pb.DowngradeRequest.VALIDATE and change.enabled != applier.downgrade.enabled:
            await self.proposer.propose_request(InternalRaftRequest(downgrade_info_set=change))
        version = applier.cluster_version.rpartition(".")[0]
        return self.headers.now() + pb.DowngradeResponse(version=version).SerializeToString()


def _hash_everything(backend: Backend) -> Iterator[int | None]:
    """CRC-32C of all rows and records, except metadata that changes with every log entry, and v2 keys.

    Yields None after each step, and finally the hash of the state at the first step.

    Raises:
        BackendError: a snapshot has replaced the state meanwhile.
    """
    meta = backend.records(Bucket.META)
    crc = 0
    for bucket, records in [(bucket, backend.records(bucket)) for bucket in Bucket if bucket not in _NOT_HASHED]:
        for count, key in enumerate(sorted_keys(records), 1):
            crc = google_crc32c.extend(crc, bucket.value.encode() + key + records[key])
            if not count % HASHED_ROWS:
                yield None
    first, last = 0, last_of(int(meta.get(META_REVISION, b"1")))
    while rows := scan_page(backend, first, last, HASHED_ROWS).rows:
        revisions = [row[0].to_bytes(8, "big") for row in rows]
        crc = google_crc32c.extend(crc, b"".join(interleaved(revisions, encode_rows(rows))))
        first = rows[-1].revision + 1
        yield None
    if backend.records(Bucket.META).get(META_INSTALLED) != meta.get(META_INSTALLED):
        raise BackendError("a snapshot has replaced the state while it was being hashed")
    yield int(crc)
