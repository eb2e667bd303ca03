"""Answers batches of lease renewals and TTL queries on the leader, those of other members and its own.

Answers are not in the order of the queries. One that has to wait, such as that for an expired or unknown lease, follows
in a later batch, so that it does not delay the others.
"""

from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any, Final

from google.protobuf.message import DecodeError
from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import KVError, LeaseNotFoundError
from twistedkv.pb.lease_pb2 import LeaseAnswer, LeaseAnswers, LeaseQueries, LeaseQuery
from twistedkv.protocols.peer.interfaces import PeerTransport
from twistedkv.raft.messages import Message, MessageType
from twistedkv.raft.node import RaftNode
from twistedkv.server.lease.primary import NotPrimaryError, PrimaryLessor
from twistedkv.server.lease.timetolive import TimeToLive

# A query that has waited this long is answered with RETRY. Otherwise its repetitions would accumulate at the leader.
MAX_WAIT_S: Final = 1.0

Reply = Callable[[Sequence[LeaseAnswer]], None]

_log = Logger()


@dataclass(kw_only=True, eq=False)
class LeaseResponder:
    """Answers each query of a batch exactly once."""

    primary: PrimaryLessor
    node: RaftNode
    peers: PeerTransport
    clock: IReactorTime

    def received(self, message: Message) -> None:
        """Answer a message of the type LEASE_QUERIES."""

        def reply(answers: Sequence[LeaseAnswer]) -> None:
            context = LeaseAnswers(answers=answers).SerializeToString()
            self.peers.send([Message(MessageType.LEASE_ANSWERS, message.sender, message.to, context=context)])

        try:
            queries = LeaseQueries.FromString(message.context).queries
        except DecodeError:
            _log.warn("ignored malformed lease queries from {member:x}", member=message.sender)
        else:
            self.answer(queries, reply)

    def answer(self, queries: Sequence[LeaseQuery], reply: Reply) -> None:
        """Call ``reply`` with the answers, in one or more parts, now or later."""
        # TTL queries wait until all committed entries are applied, and renewals must not wait for them.
        if renewals := [query for query in queries if query.renew]:
            self._run(self._renew_all(renewals, reply), renewals, reply)
        if others := [query for query in queries if not query.renew]:
            self._run(self._describe_all(others, reply), others, reply)

    def _run(self, work: Coroutine[Any, Any, list[LeaseAnswer]], queries: Sequence[LeaseQuery], reply: Reply) -> None:
        """Reply with the result of ``work``. If it fails or takes too long, tell the sender to repeat ``queries``."""

        def failed(failure: Failure) -> list[LeaseAnswer]:
            failure.trap(NotPrimaryError, KVError, TimeoutError)
            return [LeaseAnswer(request_id=query.request_id, status=LeaseAnswer.RETRY) for query in queries]

        answering = Deferred.fromCoroutine(work).addTimeout(MAX_WAIT_S, self.clock).addErrback(failed)
        answering.addCallback(lambda answers: reply(answers) if answers else None)
        answering.addErrback(lambda failure: _log.failure("cannot answer lease queries", failure))

    async def _renew_all(self, queries: Sequence[LeaseQuery], reply: Reply) -> list[LeaseAnswer]:
        """Return the answers for the leases that can be renewed at once. The others are passed to ``reply`` later."""
        await self.primary.until_certain()
        answers: list[LeaseAnswer] = []
        for query in queries:
            ttl_s = self.primary.renew_at_once(query.ID)
            if ttl_s is None:
                self._run(self._answer_later(query), [query], reply)
            else:
                answers.append(_renewed(query, ttl_s))
        return answers

    async def _describe_all(self, queries: Sequence[LeaseQuery], reply: Reply) -> list[LeaseAnswer]:
        """Like :meth:`_renew_all`, for TTL queries."""
        await self.primary.until_committed_applied()
        answers: list[LeaseAnswer] = []
        for query in queries:
            if self.primary.is_settled(query.ID):
                answers.append(self._describe(query, self.primary.time_to_live(query.ID)))
            else:
                self._run(self._answer_later(query), [query], reply)
        return answers

    async def _answer_later(self, query: LeaseQuery) -> list[LeaseAnswer]:
        try:
            if query.renew:
                return [_renewed(query, await self.primary.renew(query.ID))]
            return [self._describe(query, await self.primary.look_up(query.ID))]
        except LeaseNotFoundError:
            return [LeaseAnswer(request_id=query.request_id, status=LeaseAnswer.NOT_FOUND)]

    def _describe(self, query: LeaseQuery, found: TimeToLive) -> LeaseAnswer:
        return LeaseAnswer(
            request_id=query.request_id,
            status=LeaseAnswer.FOUND,
            TTL=found.TTL,
            grantedTTL=found.grantedTTL,
            applied_index=self.node.visible_index,  # A member that lists the keys first applies this index.
        )


def _renewed(query: LeaseQuery, ttl_s: int) -> LeaseAnswer:
    return LeaseAnswer(request_id=query.request_id, status=LeaseAnswer.FOUND, TTL=ttl_s)
