"""Faulty members, each of which breaks one guarantee. Tests check that the simulation detects them."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from itertools import takewhile
from typing import Any

from twisted.internet.defer import succeed
from twisted.python.monkey import MonkeyPatcher

from tests.simulation.machines.observed import ObservedLog, ObservedMemberEvents, Parts
from twistedkv.api.access import AccessControl
from twistedkv.api.opencalls import OpenCalls
from twistedkv.api.rest.leases import KeyLeases
from twistedkv.api.services.reader import ReadRunner
from twistedkv.app.pki.cluster import ownfiles
from twistedkv.app.pki.cluster.revocation import KeyRevoker
from twistedkv.app.pki.files.clock import _History
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.repair.integrity import IntegrityResult, IntegrityStatus
from twistedkv.app.repair.repairer import DatabaseRepairer
from twistedkv.errors import KVError
from twistedkv.protocols.tls.refusals import RevocationEnforcer
from twistedkv.protocols.tls.revocation import RevocationWatch
from twistedkv.quotas import growth
from twistedkv.quotas.accounts import UserAccount, limits_from
from twistedkv.quotas.inflight import InFlight
from twistedkv.quotas.prefixes import PrefixLimits
from twistedkv.quotas.users import UserLimits
from twistedkv.raft.follower import Follower
from twistedkv.raft.leading.leader import Leader
from twistedkv.raft.messages import Entry, HardState, Message, Role, SnapshotMeta
from twistedkv.raft.node import RaftNode
from twistedkv.raft.state import RaftState, StuckReason
from twistedkv.server.backup import retention
from twistedkv.server.backup.trust import TrustBackup
from twistedkv.server.core.leaseclock import LeaseClock
from twistedkv.server.core.proposals import ProposalQueue
from twistedkv.server.core.readmemory import HeldSizes
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.core.watchdog import Watchdog
from twistedkv.server.lease.primary import PrimaryLessor
from twistedkv.server.lease.responder import LeaseResponder
from twistedkv.server.membership.address import PeerAddress
from twistedkv.server.snapshot import load
from twistedkv.server.watch.hub import WatchHub
from twistedkv.state.apply import LoadedState
from twistedkv.state.cluster.quotas import QuotaStore
from twistedkv.state.lease import Lessor
from twistedkv.state.v2.history import V2History
from twistedkv.storage.backend import BackendError, DamagedError
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.wal.files import WAL, RecoveredLog


class ForgetfulLog(ObservedLog):
    """Writes each batch with the next one, so that clients get responses before the data is durable."""

    _delayed: tuple[HardState | None, Sequence[Entry]] = (None, ())

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        WAL.append(self, *self._delayed)
        self._delayed = hard_state, entries
        self.report(entries)

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        self.append(None, ())
        super().save_snapshot(meta)


class VotelessLog(ObservedLog):
    """Does not save the member's vote."""

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        super().append(hard_state and hard_state._replace(vote=0), entries)


class CarelessLog(ObservedLog):
    """Takes a damaged last record for a torn one."""

    def _recover(self, skip_corrupt_end: bool, data_after: int) -> RecoveredLog:
        return super()._recover(True, data_after)


class HastyReads(ReadIndexQueue):
    """Answers linearizable reads immediately if the member believes it is the leader, without asking a quorum."""

    node: RaftNode

    @property  # type: ignore[override]
    def at_once(self) -> bool:
        return self.node.role is Role.LEADER

    @at_once.setter
    def at_once(self, value: bool) -> None:
        """Ignores the value."""


class HastyReader(ObservedMemberEvents):
    """Uses a :class:`HastyReads`."""

    def start(self) -> None:
        reads = self.reads
        reads.__class__ = HastyReads
        assert isinstance(reads, HastyReads)
        reads.node = self.node
        super().start()


class SilentHub(WatchHub):
    """Does not send watchers the changes in an installed snapshot."""

    def restored(self) -> None:
        self.dispatch()
        for feed in self.subscriptions.feeds:
            feed.synced_revision = self.revision
            feed.recent.drop_pending()
            feed.recent.drop_taken(self.revision + 1)


class SilentMember(ObservedMemberEvents):
    """Uses a :class:`SilentHub`."""

    def restored(self, loaded: LoadedState) -> None:
        self.hub.__class__ = SilentHub
        super().restored(loaded)


class CertainClock(LeaseClock):
    """Renews leases without asking a quorum, and extends them neither after an election nor after a pause."""

    def tick(self) -> None:
        """Notice no pause. Without an extension, the time between any two ticks would be one."""

    @property
    def is_certain(self) -> bool:
        return self.leading


class CertainMember(ObservedMemberEvents):
    """Uses a :class:`CertainClock`, which behaves like etcd 3.5 (etcd-io/etcd#20813)."""

    def start(self) -> None:
        leases = self.leases
        leases.__class__ = CertainClock
        leases.extension_s = 0.0
        super().start()


ANSWERS_BEFORE_SYNC = Parts(log=ForgetfulLog)
FORGETS_ITS_VOTE = Parts(log=VotelessLog)
DROPS_A_DAMAGED_RECORD = Parts(log=CarelessLog)
RETRIES_A_FAILED_SYNC = Parts(sync_error=BackendError)
READS_WITHOUT_ASKING = Parts(events=HastyReader)
HIDES_WHAT_A_SNAPSHOT_BROUGHT = Parts(events=SilentMember)
RENEWS_WITHOUT_ASKING = Parts(events=CertainMember)


# --- members that lack one safeguard; any plan may show that ---------------------------------------------------------

_check, _read, _renew = ReadRunner.check, ReadRunner.read, KeyLeases.renew


def _read_as_checked_on_arrival(reader: ReadRunner, call: Any, ranges: Any, *others: Any) -> Any:
    _check(reader, call, ranges)
    careless = copy(reader)
    careless.check = lambda *_: None
    return _read(careless, call, ranges, *others)


def _enforce_until_a_browser(watch: RevocationWatch, rules: Any) -> Any:
    for connection in takewhile(lambda each: not each.lacks_certificate, watch._connections()):
        connection.enforce(rules)
        yield


async def _believe_the_first_error(repairer: DatabaseRepairer) -> None:
    repairer._last_result = IntegrityResult(IntegrityStatus.CORRUPT, error=DamagedError(repairer.repair.reason))


async def _renew_unconfirmed(leases: KeyLeases, exchange: Any, key: bytes, lease_id: int, ttl_s: int) -> bool:
    """Takes each heartbeat of the key's own lease for a success, even if the leader has not renewed the lease."""
    with suppress(KVError):
        await _renew(leases, exchange, key, lease_id, ttl_s)
    return leases.is_own(key, lease_id)


def _positions_by_time(backups: Any, *_: Any, **__: Any) -> Any:
    return {each: each.taken_s for each in backups}


_admit, _count_prefix, _restore_leases = PrefixLimits.admit, PrefixLimits._count, Lessor.restore


def _count_once(limits: PrefixLimits, limit: Any) -> Any:
    """Counts a prefix again only after a quota has changed."""
    return limit.counted if limit.counted_revision else _count_prefix(limits, limit)


def _propose_even_if_refused(
    limits: PrefixLimits, call: Any, request: Any, waiter: Any, propose: Any, **more: Any
) -> None:
    _admit(limits, call, request, waiter, propose, **more)
    if call.done:
        propose(waiter)


def _restore_without_counts(lessor: Lessor, other: Lessor) -> None:
    other.owned = lessor.owned
    _restore_leases(lessor, other)


def _limits_even_of_root(limits: UserLimits, user: str) -> Any:
    return limits_from([each for each in limits.applier.quotas.all() if each.every_user or each.user == user])


_count_confirmed = ReadIndexQueue._count_confirmed


def _confirm_later_rounds(reads: ReadIndexQueue, context: bytes) -> int:
    return len(reads._rounds) if _count_confirmed(reads, context) else 0


def _confirm_the_oldest_round(reads: ReadIndexQueue, context: bytes) -> int:
    """Assumes that each answer arrives once and in order."""
    return min(len(reads._rounds), 1)


_on_read_request = Leader._on_read_request


def _answer_before_a_commit(leader: Leader, request: Message) -> None:
    with MonkeyPatcher((Leader, "_has_committed_in_term", lambda _: True)):
        _on_read_request(leader, request)


def _confirm_rounds_by_request(leader: Leader, request: Message) -> None:
    """Counts a request like a response to the last heartbeat."""
    if request.term == leader._state.term:
        leader._confirm_reads(request.sender, leader._reads.context)
    _on_read_request(leader, request)


_forward, _enqueue = Follower.propose, ProposalQueue._enqueue


def _repeat_at_the_election(proposals: ProposalQueue) -> None:
    proposals.term_began(proposals.node.term)


def _enqueue_as_repeatable(proposals: ProposalQueue, request_id: int, data: bytes, *more: Any) -> None:
    """Keeps the data of leader-only requests, too."""
    _enqueue(proposals, request_id, data, *more)
    if request_id in proposals._leader_only:
        proposals.waiters.add(request_id, proposals.waiters.take(request_id), proposals.clock.seconds(), data)


_renew_lease = LeaseClock.renew


def _renew_and_shorten(leases: LeaseClock, lease_id: int) -> int | None:
    """Ends the extension of a new leader with the first renewal, as etcd does."""
    ttl_s = _renew_lease(leases, lease_id)
    if ttl_s is not None:
        leases._deadlines.set(lease_id, leases._running_s() + ttl_s)
    return ttl_s


_running_s = LeaseClock._running_s


def _restart_after_pause(leases: LeaseClock) -> float:
    """Gives each lease its full TTL again after a pause."""
    paused_s, now_s = leases._paused_s, _running_s(leases)
    if leases._paused_s > paused_s:
        for lease in leases.lessor:
            leases._deadlines.set(lease.id, max(leases._end_s(lease), now_s + lease.ttl_s))
    return now_s


_take_durable = RaftNode.take_durable


def _take_unwritten(node: RaftNode) -> Any:
    with MonkeyPatcher((node.log, "stable", node.log.last_index)):
        return _take_durable(node)


def _take_unwritten_as_follower(node: RaftNode) -> Any:
    return _take_durable(node) if node.role is Role.LEADER else _take_unwritten(node)


def _with_any_voter(method: Callable[..., Any]) -> Callable[..., Any]:
    """A method of a leader that takes itself and any other voter for a quorum."""

    def replacement(leader: Leader, *arguments: Any) -> Any:
        with MonkeyPatcher((leader._state, "quorum_partners", leader._state.configuration.voters - {leader._id})):
            return method(leader, *arguments)

    return replacement


def _without_early_commits(method: Callable[..., Any]) -> Callable[..., Any]:
    """A method of a leader that takes its own commit index for the last entry that any member has applied."""

    def replacement(leader: Leader, *arguments: Any) -> Any:
        with MonkeyPatcher((leader._state, "early_commit", 0)):
            return method(leader, *arguments)

    return replacement


def _to_any_member(method: Callable[..., Any]) -> Callable[..., Any]:
    """A method of a leader that assumes that all members take early commits."""

    def replacement(leader: Leader, *arguments: Any) -> Any:
        with MonkeyPatcher((leader._state, "takes_early_commits", lambda _: True)):
            return method(leader, *arguments)

    return replacement


_describe = LeaseResponder._describe


def _describe_own_commits(responder: LeaseResponder, *arguments: Any) -> Any:
    with MonkeyPatcher((responder.node, "early_commit", 0)):
        return _describe(responder, *arguments)


_send_append = Leader.maybe_send_append


def _announce_unwritten(leader: Leader, member: int, **options: bool) -> bool:
    with MonkeyPatcher((leader._log, "stable", leader._log.last_index)):
        return _send_append(leader, member, **options)


def _nothing(*_: object) -> None:
    """Takes the place of a safeguard."""


LACKING: dict[str, partial[MonkeyPatcher]] = {
    name: partial(MonkeyPatcher, *patches)
    for name, patches in {
        "late-permission-check": [
            (ReadRunner, "read", _read_as_checked_on_arrival),
            (OpenCalls, "check_all", _nothing),
        ],
        "revocation-beside-browsers": [(RevocationWatch, "_enforce", _enforce_until_a_browser)],
        "cross-certificates": [(ownfiles, "links_of", lambda _: [])],
        "closing-before-confirming": [(RevocationEnforcer, "run", lambda _: succeed(None))],
        "revocation-of-deleted-users": [(KeyRevoker, "_of_user", lambda *_: [])],
        "revocation-of-open-connections": [(AccessControl, "is_revoked", lambda *_: False)],
        "doubt-of-the-clock": [(_History, "clock_range", lambda _, now: ClockRange.of(now))],
        "new-address": [(PeerAddress, "_differs", lambda _: False)],
        "handover": [(Watchdog, "_judge", lambda _: StuckReason.NO)],
        "order-of-read-rounds": [(ReadIndexQueue, "_count_confirmed", _confirm_later_rounds)],
        "ids-of-read-rounds": [(ReadIndexQueue, "_count_confirmed", _confirm_the_oldest_round)],
        "quorum-of-follower-reads": [(Leader, "_on_read_request", _with_any_voter(_on_read_request))],
        "commit-before-follower-reads": [(Leader, "_on_read_request", _answer_before_a_commit)],
        "scope-of-follower-reads": [(Leader, "_on_read_request", _confirm_rounds_by_request)],
        "term-of-proposals": [(Follower, "propose", lambda follower, entries, **_: _forward(follower, entries))],
        "commit-before-repeating": [(ProposalQueue, "leader_began", _repeat_at_the_election)],
        "no-repeat-after-snapshots": [(ProposalQueue, "restored", ProposalQueue.term_began)],
        "no-repeat-of-expiries": [(ProposalQueue, "_enqueue", _enqueue_as_repeatable)],
        "extension-after-renewals": [(LeaseClock, "renew", _renew_and_shorten)],
        "deadlines-after-pauses": [(LeaseClock, "_running_s", _restart_after_pause)],
        "read-for-unknown-leases": [(PrimaryLessor, "_rule_out_successor", PrimaryLessor.until_certain)],
        "sync-before-applying": [(RaftNode, "take_durable", _take_unwritten)],
        "early-commits-in-reads": [
            (Leader, "serve_reads", _without_early_commits(Leader.serve_reads)),
            (Leader, "_on_read_request", _without_early_commits(_on_read_request)),
        ],
        "early-commits-in-time-to-live": [(LeaseResponder, "_describe", _describe_own_commits)],
        "early-revocations-in-time-to-live": [(PrimaryLessor, "is_settled", PrimaryLessor.is_live)],
        "early-commits-in-renewals": [(PrimaryLessor, "_revocation_index", lambda *_: 0)],
        "leader-sync-before-early-commits": [(Leader, "maybe_send_append", _announce_unwritten)],
        "follower-sync-before-early-commits": [(RaftNode, "take_durable", _take_unwritten_as_follower)],
        "quorum-of-early-commits": [(Leader, "_may_commit_early", _with_any_voter(Leader._may_commit_early))],
        "extension-for-early-commits": [(Leader, "_may_commit_early", _to_any_member(Leader._may_commit_early))],
        "extension-for-early-reads": [(Leader, "_complete", _to_any_member(Leader._complete))],
        "limit-of-reads": [(HeldSizes, "has_room", lambda *_: True)],
        "limit-of-the-log": [(RaftState, "is_full", False)],
        "limit-of-v2-events": [(V2History, "_trim", _nothing)],
        "backup-of-trust": [(TrustBackup, "check", _nothing)],
        "second-look": [(DatabaseRepairer, "_examine", _believe_the_first_error)],
        "retention-by-the-log": [(retention, "positions_of", _positions_by_time)],
        "check-of-the-moment": [(load, "check_store", _nothing), (SQLBackend, "quick_check", _nothing)],
        "confirmed-heartbeat": [(KeyLeases, "renew", _renew_unconfirmed)],
        "recount-of-prefixes": [(PrefixLimits, "_count", _count_once), (PrefixLimits, "_has_room", lambda *_: True)],
        "check-of-prefixes": [(PrefixLimits, "_has_room", lambda *_: True)],
        "room-for-writes-in-flight": [(InFlight, "_count", _nothing)],
        "room-of-replaced-keys": [
            (growth, "growth_of_key", lambda _, key, size: growth.PrefixSize(len(key) + size, 1))
        ],
        "refusal-before-proposal": [(PrefixLimits, "admit", _propose_even_if_refused)],
        "check-of-leases": [(UserAccount, "check_lease", _nothing)],
        "exemption-of-root": [(UserLimits, "_limits_of", _limits_even_of_root)],
        "quotas-of-snapshots": [(QuotaStore, "restore", _nothing)],
        "counts-of-snapshots": [(Lessor, "restore", _restore_without_counts)],
    }.items()
}
