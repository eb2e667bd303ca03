"""Ends calls with the results of Deferreds and coroutines, and encodes the headers of responses."""

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure

from twistedkv.errors import InvariantError, NoDatabaseError
from twistedkv.pb.encode import HeaderEncoder
from twistedkv.protocols.rpc import Call, Handler
from twistedkv.raft.node import RaftNode
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.storage.mvcc.store import Store

DATABASE_CHECK_S = 1.0


def answer_when[T](deferred: Deferred[T], call: Call, answer: Callable[[T], None]) -> None:
    """Call ``answer`` with the result of ``deferred``. If either fails, ``call`` fails."""

    def failed(failure: Failure) -> None:
        call.fail(failure.value or InvariantError("a failure without an exception"))

    deferred.addCallback(answer).addErrback(failed)


def with_database[T](database: MemberDatabase, read: Callable[[], Deferred[T]]) -> Deferred[T]:
    """The result of ``read``, or NoDatabaseError as soon as the database refuses changes.

    A read may first wait until all changes are written, which would take until the end of an outage.
    """

    def check() -> None:
        if database.failure:
            outcome.errback(NoDatabaseError())

    def read_ended(result: Any) -> None:
        if not outcome.called:
            outcome.callback(result)

    def ended(result: T | Failure) -> T | Failure:
        checks.stop()
        return result

    if database.failure:
        return fail(NoDatabaseError())
    reading = read()
    outcome: Deferred[T] = Deferred(lambda _: reading.cancel())
    checks = LoopingCall(check)
    checks.clock = database.clock
    checks.start(DATABASE_CHECK_S, now=False)
    outcome.addBoth(ended)
    reading.addBoth(read_ended)
    return outcome


def replying(work: Callable[[Call], Coroutine[Any, Any, bytes]], *, to_the_end: bool = False) -> Handler:
    """A handler that replies with the result of ``work``.

    Args:
        to_the_end: whether the work goes on if the client cancels the call. Otherwise it is cancelled, too.
    """

    def handle(call: Call) -> None:
        outcome = Deferred.fromCoroutine(work(call))
        if not to_the_end:
            call.on_cancel = outcome.cancel
        answer_when(outcome, call, call.reply)

    return handle


async def until_writable(call: Call) -> None:
    """Wait until the client has read earlier messages, or the call has ended and ``on_writable`` is called."""
    while not (call.writable or call.done):
        room: Deferred[None] = Deferred()
        call.on_writable = partial(room.callback, None)
        try:
            await room
        finally:
            call.on_writable = None


@dataclass(frozen=True, slots=True)
class ResponseHeaders:
    """Encodes the headers of responses, with the current term."""

    encoder: HeaderEncoder
    store: Store
    node: RaftNode

    def now(self) -> bytes:
        """The header of a response about the current state."""
        return self.encoder.field(self.store.revision, self.node.term)

    def at(self, revision: int) -> bytes:
        """The header of a response about ``revision``."""
        return self.encoder.field(revision, self.node.term)
