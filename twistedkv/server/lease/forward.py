"""Forwards lease renewals and TTL queries to the leader, because only the leader tracks lease expiry.

They do not go through the log. The queries of one reactor turn form a batch, which is sent without waiting for the
answers to earlier ones. A query is repeated until the request timeout: if the leader changes, if it cannot answer yet,
or if no answer arrives. Renewing twice does no harm.

Source: etcd ``server/etcdserver/v3_server.go`` (LeaseRenew, LeaseTimeToLive, waitLeader).
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import takewhile
from math import inf
from typing import Final

from google.protobuf.message import DecodeError
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.errors import KVError, LeaseNotFoundError, NoLeaderError, RequestTimeoutError, StoppedError
from twistedkv.pb.lease_pb2 import LeaseAnswer, LeaseAnswers, LeaseQueries, LeaseQuery
from twistedkv.protocols.peer.interfaces import PeerTransport
from twistedkv.raft.messages import Message, MessageType
from twistedkv.raft.node import RaftNode
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.lease.peerclient import post_query
from twistedkv.server.lease.primary import PrimaryLessor
from twistedkv.server.lease.responder import LeaseResponder
from twistedkv.server.lease.timetolive import TimeToLive, ttl_after
from twistedkv.server.waiters import ApplyWait

# The limit on concurrent requests to a leader that takes no batches, which allows 960 a second at a round-trip time of
# 100 ms. Each needs a connection, and the limit leaves some of the link's MAX_REQUESTS for other requests.
MAX_POSTS: Final = 96
# A message costs both members several times as much as a renewal in it. So a renewal that is not urgent waits for
# others until the previous batch is this old.
BATCH_INTERVAL_S: Final = 0.05

_log = Logger()


@dataclass(slots=True, eq=False)
class _PendingQuery:
    query: LeaseQuery
    answer: Deferred[LeaseAnswer]
    deadline_s: float
    repeat_s: float = inf  # When to send the query again. It is infinite while the query cannot have been lost.


@dataclass(kw_only=True, eq=False)
class LeaseForward:
    """Renews leases and queries their TTL on any member, by forwarding to the leader if necessary.

    Args:
        responder: answers while this member leads.
        new_id: creates IDs that are not repeated after a restart, because answers to an earlier process may arrive.
        resend_s: a message without an answer after this time counts as lost.
    """

    node: RaftNode
    peers: PeerTransport
    primary: PrimaryLessor
    responder: LeaseResponder
    reads: ReadIndexQueue
    apply_wait: ApplyWait
    new_id: Callable[[], int]
    clock: IReactorTime
    timeout_s: float
    resend_s: float
    lifecycle: Lifecycle

    def __post_init__(self) -> None:
        self.renew_at_once = self.primary.renew_at_once
        # The keys of these dictionaries are request IDs.
        self._pending: dict[int, _PendingQuery] = {}  # All queries without a result, by ascending deadline.
        # Renewals are sent first, so that a flood of TTL queries cannot make leases expire.
        self._unsent_renewals: OrderedDict[int, _PendingQuery] = OrderedDict()
        self._unsent_others: OrderedDict[int, _PendingQuery] = OrderedDict()
        self._posts: dict[int, Deferred[LeaseAnswer]] = {}  # The HTTP requests in progress.
        self._leader = 0  # The leader at the last call of check_leader().
        self._is_send_scheduled = self._is_batch_scheduled = False
        self._next_batch_s = -inf

    def renew(self, lease_id: int, *, is_urgent: bool = True) -> Deferred[int]:
        """Renew a lease at the leader; fires with its TTL. Cancelling stops further attempts.

        Fails with :class:`LeaseNotFoundError`. It may also fail with :class:`NoLeaderError`,
        :class:`RequestTimeoutError` or :class:`StoppedError`; then the lease may or may not have been renewed.

        Args:
            is_urgent: if false, the renewal may wait for up to :data:`BATCH_INTERVAL_S`.
        """
        return self._ask(lease_id, renew=True, is_urgent=is_urgent).addCallback(lambda answer: answer.TTL)

    async def time_to_live(self, lease_id: int, *, catch_up: bool) -> TimeToLive:
        """The remaining TTL of a lease, without its keys. Fails as :meth:`renew` does.

        Args:
            catch_up: also wait until this member has applied all entries that any member had applied.
        """
        answer = await self._ask(lease_id, renew=False)
        answered_s = self.clock.seconds()
        if catch_up and answer.applied_index:
            await self.apply_wait.until_applied(answer.applied_index)
        elif catch_up:  # The response to an HTTP request has no index.
            await self.reads.until_readable()
        return TimeToLive(lease_id, ttl_after(answer.TTL, self.clock.seconds() - answered_s), answer.grantedTTL, [])

    def _ask(self, lease_id: int, *, renew: bool, is_urgent: bool = True) -> Deferred[LeaseAnswer]:
        if self.lifecycle.stopped:
            return fail(StoppedError())
        request_id = self.new_id()
        answer: Deferred[LeaseAnswer] = Deferred(lambda _: self._forget(request_id))
        query = LeaseQuery(request_id=request_id, ID=lease_id, renew=renew)
        self._pending[request_id] = pending = _PendingQuery(query, answer, self.clock.seconds() + self.timeout_s)
        if is_urgent or (wait_s := self._next_batch_s - self.clock.seconds()) <= 0:
            self._enqueue(pending)
        else:
            self._unsent_renewals[request_id] = pending
            if not self._is_batch_scheduled:
                self._is_batch_scheduled = True
                self.lifecycle.later(min(wait_s, BATCH_INTERVAL_S), self._batch_is_due)
        return answer

    # --- called by the member ------------------------------------------------------------------------

    def received(self, message: Message) -> None:
        """Process a message of the type LEASE_ANSWERS."""
        try:
            answers = LeaseAnswers.FromString(message.context).answers
        except DecodeError:
            _log.warn("ignored malformed lease answers from {member:x}", member=message.sender)
        else:
            self._answered(answers)

    def tick(self) -> None:
        """Fail the queries that have timed out, and repeat those that were refused or may have been lost."""
        now_s = self.clock.seconds()
        for pending in list(takewhile(lambda pending: pending.deadline_s <= now_s, self._pending.values())):
            self._finish(pending.query.request_id, RequestTimeoutError() if self.node.leader else NoLeaderError())
        for pending in self._pending.values():
            if pending.repeat_s <= now_s:
                self._enqueue(pending)
        self._schedule_send()

    def check_leader(self) -> None:
        """If the leader has changed, send all queries to the new one."""
        if self.node.leader != self._leader:
            self._leader = self.node.leader
            self._cancel_posts()
            self._take_unsent()  # They are queued again, so that the oldest go first.
            for pending in self._pending.values():
                self._enqueue(pending)

    def stop(self) -> None:
        """Fail all queries."""
        for request_id in list(self._pending):
            self._finish(request_id, StoppedError())
        self._cancel_posts()

    # --- sending -------------------------------------------------------------------------------------

    def _enqueue(self, pending: _PendingQuery) -> None:
        pending.repeat_s = inf
        self._queue_of(pending)[pending.query.request_id] = pending
        self._schedule_send()

    def _queue_of(self, pending: _PendingQuery) -> OrderedDict[int, _PendingQuery]:
        return self._unsent_renewals if pending.query.renew else self._unsent_others

    def _take_unsent(self) -> list[_PendingQuery]:
        unsent = [*self._unsent_renewals.values(), *self._unsent_others.values()]
        self._unsent_renewals.clear()
        self._unsent_others.clear()
        return unsent

    def _schedule_send(self) -> None:
        has_unsent = self._unsent_renewals or self._unsent_others
        if has_unsent and not self._is_send_scheduled and not self.lifecycle.stopped:
            self._is_send_scheduled = True
            self.lifecycle.later(0, self._send)

    def _batch_is_due(self) -> None:
        self._is_batch_scheduled = False
        self._schedule_send()

    def _send(self) -> None:
        self._is_send_scheduled = False
        me, leader = self.node.config.id, self._leader
        if leader == me:
            self.responder.answer([pending.query for pending in self._take_unsent()], self._answered)
        elif not leader or (version := self.peers.version(leader)) is None:
            return  # No leader is connected. The next tick checks again.
        elif not version.has_extensions:
            self._post_some(leader)
        elif batch := self._take_unsent():
            now_s = self.clock.seconds()
            repeat_s, self._next_batch_s = now_s + self.resend_s, now_s + BATCH_INTERVAL_S
            for pending in batch:
                pending.repeat_s = repeat_s
            context = LeaseQueries(queries=[pending.query for pending in batch]).SerializeToString()
            self.peers.send([Message(MessageType.LEASE_QUERIES, leader, me, context=context)])

    def _post_some(self, leader: int) -> None:
        # Under overload, the oldest queries are always about to time out. If they were sent, none would succeed.
        min_deadline_s = self.clock.seconds() + self.resend_s
        while len(self._posts) < MAX_POSTS and (queue := self._unsent_renewals or self._unsent_others):
            request_id, pending = queue.popitem(last=False)
            # A query that is in progress is queued again if a former leader answers it with RETRY.
            if pending.deadline_s > min_deadline_s and request_id not in self._posts:
                self._posts[request_id] = post = post_query(self.peers, leader, pending.query, self.timeout_s)
                post.addCallback(self._posted)

    def _posted(self, answer: LeaseAnswer) -> None:
        del self._posts[answer.request_id]
        self._answered([answer])
        self._schedule_send()

    def _cancel_posts(self) -> None:
        for post in list(self._posts.values()):
            post.cancel()

    # --- results -------------------------------------------------------------------------------------

    def _answered(self, answers: Sequence[LeaseAnswer]) -> None:
        for answer in answers:
            request_id, status = answer.request_id, answer.status
            if status == LeaseAnswer.FOUND:
                self._finish(request_id, answer)
            elif status == LeaseAnswer.NOT_FOUND:
                self._finish(request_id, LeaseNotFoundError())
            elif request_id in self._pending:
                self._pending[request_id].repeat_s = -inf  # The next tick repeats it.

    def _finish(self, request_id: int, result: LeaseAnswer | KVError) -> None:
        pending = self._pending.get(request_id)
        if pending is None:
            return  # The query was cancelled, has timed out, or was answered twice.
        self._forget(request_id)
        if isinstance(result, KVError):
            pending.answer.errback(result)
        else:
            pending.answer.callback(result)

    def _forget(self, request_id: int) -> None:
        """Drop a query. Its HTTP request goes on, because cancelling it would close the connection."""
        pending = self._pending.pop(request_id)
        self._queue_of(pending).pop(request_id, None)
