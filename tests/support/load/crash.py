"""The crash test: several connections write, the server is killed at a random moment and restarted, and its history is
checked.

Every write has unique values, so it can be traced to its writer. The audit reads each revision since the last audit,
and compares it with the acknowledged writes, with those in doubt when the server was killed, and with the HashKV that a
model calculates.
"""

import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Protocol

from tests.support.clients.v3 import CallResult, GrpcioClient
from tests.support.load.model import Changes, StoreModel
from tests.support.servers.launchers.processes import HANG_S, ServerProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue

FAST_ELECTION = ("--heartbeat-interval", "10", "--election-timeout", "100")
"""Options with which a lone member leads soon after its start."""

_KEYS = [b"key/%02d" % n for n in range(48)]
_ALL = {"key": b"\x00", "range_end": b"\x00"}
_UNAVAILABLE = 14
_WRITES_TIMEOUT_S = HANG_S
_WRITES = (20, 300)  # The minimum and maximum number of acknowledged writes in one round before the kill.


class Violation(AssertionError):
    """A guarantee was broken; the message says which one and where."""


class StoredHistory(Protocol):
    """The history of a store."""

    def revision(self) -> int:
        """The current revision."""

    def puts_at(self, revision: int) -> tuple[Sequence[KeyValue], int]:
        """Return the keys that this revision put, and the number of keys that existed then."""

    def live_at(self, revision: int) -> Sequence[KeyValue]:
        """Return all keys as of a revision."""

    def hash_kv(self) -> int:
        """HashKV of the current revision."""


class Auditor:
    """Compares a server's history with the acknowledged writes. Writers may call it from several threads.

    Args:
        patient: what is in doubt may still happen after an audit, because not every server that it went to has died.
    """

    def __init__(self, *, patient: bool = False) -> None:
        self.model = StoreModel()
        self.acknowledged = 0  # writes, ever
        self.newest = self.model.revision  # that was acknowledged
        self.doubtful = 0  # writes, ever
        self.adopted = 0  # revisions that a kill left in doubt and that turned out to have happened
        self._patient = patient
        self._changed = threading.Condition()
        self._failures: list[Exception] = []
        self._promised: dict[int, Changes] = {}
        self._doubtful: list[Changes] = []

    def acknowledge(self, revision: int, changes: Changes) -> None:
        """Record that the server has acknowledged these changes as revision ``revision``.

        Raises:
            Violation: it said so of another write already, or the revision is an old one.
        """
        with self._changed:
            if revision in self._promised or revision <= self.model.revision:
                raise Violation(f"revision {revision} was given out twice")
            self._promised[revision] = changes
            self.newest = max(self.newest, revision)
            self.acknowledged += 1
            self._changed.notify_all()

    def leave_in_doubt(self, changes: Changes) -> None:
        """Record a write that may or may not have been made, because the server was killed or did not respond in
        time."""
        with self._changed:
            self._doubtful.append(changes)
            self.doubtful += 1

    def fail(self, error: Exception) -> None:
        """Record an unexpected error of a writer; :meth:`wait_for` and :meth:`audit` raise it."""
        with self._changed:
            self._failures.append(error)
            self._changed.notify_all()

    def wait_for(self, acknowledged: int, timeout_s: float) -> None:
        """Wait until this total number of writes has been acknowledged.

        Raises:
            Violation: they were not within the time.
        """
        with self._changed:
            if not self._changed.wait_for(lambda: self.acknowledged >= acknowledged or self._failures, timeout_s):
                raise Violation(f"{self.acknowledged} of {acknowledged} writes got through in {timeout_s} s")
            self._raise_failure()

    def audit(self, history: StoredHistory) -> None:
        """Check all new revisions.

        Raises:
            Violation: a promise is broken.
        """
        self._raise_failure()
        current = history.revision()
        lost = [revision for revision in self._promised if revision > current]
        if lost:
            raise Violation(f"acknowledged revisions {sorted(lost)} are lost: the store is at {current}")
        if current < self.model.revision:
            raise Violation(f"the store went back from revision {self.model.revision} to {current}")
        for revision in range(self.model.revision + 1, current + 1):
            self._audit_revision(history, revision)
        found = {kv.key: kv for kv in history.live_at(current)}
        if found != self.model.live:
            wrong = sorted(key for key in found.keys() | self.model.live if found.get(key) != self.model.live.get(key))
            raise Violation(f"keys {wrong} at revision {current} are not what their history made them")
        if (hashed := history.hash_kv()) != self.model.hash_kv():
            raise Violation(f"HashKV at revision {current} is {hashed}, of the model {self.model.hash_kv()}")
        self._promised.clear()
        if not self._patient:
            self._doubtful.clear()

    def _raise_failure(self) -> None:
        if self._failures:
            raise self._failures[0]

    def _audit_revision(self, history: StoredHistory, revision: int) -> None:
        changes = self._changes_at(history, revision)
        if not changes:
            raise Violation(f"revision {revision} changed nothing")
        promised = self._promised.get(revision)
        if promised is None:
            for doubtful in self._doubtful:
                if self._effective(doubtful) == changes:
                    self._doubtful.remove(doubtful)
                    self.adopted += 1
                    break
            else:
                raise Violation(f"revision {revision} was written by nobody: {changes!r}")
        elif self._effective(promised) != changes:
            raise Violation(f"revision {revision} was acknowledged as {dict(promised)!r} and is {changes!r}")
        self.model.apply(changes)

    def _changes_at(self, history: StoredHistory, revision: int) -> dict[bytes, bytes | None]:
        puts, count = history.puts_at(revision)
        changes: dict[bytes, bytes | None] = {kv.key: kv.value for kv in puts}
        if count != len(self.model.live.keys() | changes):  # some are gone: which ones needs a look at all
            present = {kv.key for kv in history.live_at(revision)}
            changes.update(dict.fromkeys(self.model.live.keys() - present))
        return changes

    def _effective(self, changes: Changes) -> dict[bytes, bytes | None]:
        """Remove deletions of keys that did not exist."""
        return {key: value for key, value in changes.items() if value is not None or key in self.model.live}


class ServerHistory:
    """The history of a running server, read over gRPC."""

    def __init__(self, client: GrpcioClient) -> None:
        self._client = client

    def revision(self) -> int:
        """The current revision, by a linearizable read."""
        return self._range(pb.RangeRequest(**_ALL, count_only=True)).header.revision

    def puts_at(self, revision: int) -> tuple[Sequence[KeyValue], int]:
        """Use a Range whose count ignores the bounds, as in etcd."""
        bounds = {"min_mod_revision": revision, "max_mod_revision": revision}
        answer = self._range(pb.RangeRequest(**_ALL, revision=revision, serializable=True, **bounds))
        return answer.kvs, answer.count

    def live_at(self, revision: int) -> Sequence[KeyValue]:
        """Use a Range over all keys."""
        return self._range(pb.RangeRequest(**_ALL, revision=revision, serializable=True)).kvs

    def hash_kv(self) -> int:
        """Return the server's result."""
        reply = self._client.call(pb.HashKVRequest())
        if not isinstance(reply.message, pb.HashKVResponse):
            raise Violation(f"HashKV failed after the restart: {reply.code} {reply.text}")
        return reply.message.hash

    def _range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        reply = self._client.call(request)
        if not isinstance(reply.message, pb.RangeResponse):
            raise Violation(f"Range failed after the restart: {reply.code} {reply.text}: {request}")
        return reply.message


class CrashWriter(threading.Thread):
    """A connection that writes until the server is killed.

    Args:
        name: goes into every value.
        server: the server to write to.
        auditor: hears of every acknowledged write and of the one in doubt.
        random: the dice of this writer alone.
    """

    def __init__(self, name: str, server: ServerProcess, auditor: Auditor, random: Random) -> None:
        super().__init__(name=name, daemon=True)
        self._server = server
        self._auditor = auditor
        self._dice = Dice(name, random)

    def run(self) -> None:
        """Write until a call fails."""
        client = GrpcioClient(self._server)
        try:
            while write(client, self._dice.changes(), self._auditor, lambda reply: reply.code == _UNAVAILABLE):
                pass
        except Exception as error:
            self._auditor.fail(error)
        finally:
            client.close()


def write(
    client: GrpcioClient,
    changes: Changes,
    auditor: Auditor,
    is_doubtful: Callable[[CallResult], bool],
    timeout_s: float = HANG_S,
) -> bool:
    """Make these changes, and report the result to ``auditor``.

    Args:
        is_doubtful: whether a failure leaves open if the changes were made.

    Returns:
        Whether the write was acknowledged; otherwise it is in doubt.

    Raises:
        Violation: it was refused.
    """
    request = request_for(changes)
    reply = client.call(request, timeout_s)
    match reply.message:
        case None if is_doubtful(reply):
            auditor.leave_in_doubt(changes)
            return False
        case None:
            raise Violation(f"a write was refused: {reply.code} {reply.text}: {request}")
        case pb.DeleteRangeResponse(deleted=0):
            pass  # no revision of its own
        case response:
            auditor.acknowledge(response.header.revision, changes)
    return True


class Dice:
    """Generates random writes: puts, deletions, and transactions of both, over a few keys.

    Args:
        name: goes into every value, so that no two writers write the same.
        random: the dice of this writer alone.
    """

    def __init__(self, name: str, random: Random) -> None:
        self._name = name.encode()
        self._random = random
        self._count = 0

    def changes(self) -> Changes:
        """Return the next write. If it has several changes, it always creates a revision."""
        size = self._random.choice([1, 1, 1, 1, 2, 3])
        changes: dict[bytes, bytes | None] = {}
        for key in sorted(self._random.sample(_KEYS, size)):
            self._count += 1
            # The first change of several is a put, so that a transaction always has a revision of its own.
            delete = self._random.random() < 0.2 and (size == 1 or bool(changes))
            changes[key] = None if delete else b"%s/%d" % (self._name, self._count)
        return changes


def request_for(changes: Changes) -> pb.PutRequest | pb.DeleteRangeRequest | pb.TxnRequest:
    """Create the request that makes these changes in one revision."""
    if len(changes) == 1:
        ((key, value),) = changes.items()
        return pb.DeleteRangeRequest(key=key) if value is None else pb.PutRequest(key=key, value=value)
    ops = [
        pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
        if value is None
        else pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))
        for key, value in changes.items()
    ]
    return pb.TxnRequest(success=ops)


@dataclass(slots=True)
class CrashTest:
    """Rounds of load, kill, restart and audit on one server.

    Args:
        server: started already, and empty.
        random: when to kill and what to write.
        writers: connections, each with one write in flight.
        disturb: called under load, before each kill.
        repair: called after each kill, before the restart.
    """

    server: ServerProcess
    random: Random
    writers: int = 6
    auditor: Auditor = field(default_factory=Auditor)
    disturb: Callable[[], None] = lambda: None
    repair: Callable[[], None] = lambda: None

    def round(self, number: int) -> None:
        """One round.

        Raises:
            Violation: a promise was broken.
        """
        threads = [
            CrashWriter(f"round {number} writer {n}", self.server, self.auditor, Random(self.random.random()))
            for n in range(self.writers)
        ]
        enough = self.auditor.acknowledged + self.random.randint(*_WRITES)
        for thread in threads:
            thread.start()
        try:
            self.auditor.wait_for(enough, _WRITES_TIMEOUT_S)
            self.disturb()
        finally:
            self.server.kill9()
            for thread in threads:
                thread.join()
        self.repair()
        self.restart()
        client = GrpcioClient(self.server)
        try:
            self.auditor.audit(ServerHistory(client))
        finally:
            client.close()

    def restart(self) -> None:
        """Start the killed server again, and wait until it is ready."""
        self.server.start()
