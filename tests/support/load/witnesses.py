"""Clients of a cluster during faults, which run in threads and check the responses.

This module has a writer, and a client that keeps leases alive; :mod:`tests.support.load.observers` has clients that
read and watch. If a member fails, they continue with another one. A wrong response is a
:class:`~tests.support.load.crash.Violation`, which :meth:`FailoverClient.check` raises.
"""

import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from google.protobuf.message import Message

from tests.support.clients.streams import GrpcStream
from tests.support.clients.v3 import KEEP_ALIVE, CallResult, GrpcioClient
from tests.support.load.crash import Auditor, Dice, Violation, write
from tests.support.servers.launchers.processes import HANG_S, ServerProcess
from twistedkv.pb import rpc_pb2 as pb

ATTEMPT_TIMEOUT_S = 1.5  # This is shorter than a member's own timeout, because another member may answer sooner.
_PAUSE_S = 0.05  # The pause after a failure.
_JOIN_TIMEOUT_S = HANG_S
_KEEPALIVE_INTERVAL_S = 0.5

CANCELLED = 1  # The status code of a call that we have cancelled.
_UNKNOWN, _DEADLINE_EXCEEDED, _UNAVAILABLE = 2, 4, 14
# A member that has just lost its leader, or much to do; which text comes with UNKNOWN depends on the moment. The last
# two are grpcio's own for a connection that broke.
_PASSING = frozenset({_DEADLINE_EXCEEDED, _UNAVAILABLE})
_PASSING_TEXTS = (
    *("context deadline exceeded", "etcdserver: too many requests", "raft proposal dropped", "raft: stopped"),
    *("No status received", "Stream removed"),
)


def is_passing(reply: CallResult) -> bool:
    """Whether a failure is temporary, rather than a refusal."""
    return reply.code in _PASSING or (reply.code == _UNKNOWN and reply.text.startswith(_PASSING_TEXTS))


class WriteGate:
    """Lets writers through while it is open. Closing it waits for writes in progress."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._open = True
        self._inside = 0

    def enter(self, timeout_s: float) -> bool:
        """Wait until the gate is open, and enter. Returns False if that takes too long."""
        with self._changed:
            if not self._changed.wait_for(lambda: self._open, timeout_s):
                return False
            self._inside += 1
            return True

    def leave(self) -> None:
        """Leave the gate after a write."""
        with self._changed:
            self._inside -= 1
            self._changed.notify_all()

    @contextmanager
    def closed(self, timeout_s: float = 3 * ATTEMPT_TIMEOUT_S) -> Iterator[None]:
        """Keep the gate closed during the block.

        Raises:
            Violation: somebody does not come out.
        """
        with self._changed:
            self._open = False
            if not self._changed.wait_for(lambda: not self._inside, timeout_s):
                raise Violation("a write does not end by its time-out")
        try:
            yield
        finally:
            with self._changed:
                self._open = True
                self._changed.notify_all()


class FailoverClient(threading.Thread):
    """Repeats an operation on one member, and switches to the next one if it fails.

    Args:
        members: all there are, whether they run or not.
        first: the index of the one to begin with.
    """

    def __init__(self, name: str, members: Sequence[ServerProcess], first: int = 0) -> None:
        super().__init__(name=name, daemon=True)
        self.over = threading.Event()
        self.member = members[first % len(members)]
        self.moves = 0  # to another member
        self._members = members
        self._turn = first
        self._connections: dict[ServerProcess, GrpcioClient] = {}
        self._failure: BaseException | None = None

    @property
    def client(self) -> GrpcioClient:
        """The connection to the current member."""
        found = self._connections.get(self.member)
        if found is None:
            found = self._connections[self.member] = GrpcioClient(self.member)
        return found

    def move_on(self) -> None:
        """Switch to the next member because this one has failed."""
        self.hang_up()
        self.take_turns()
        self.moves += 1
        self.over.wait(_PAUSE_S)

    def take_turns(self) -> None:
        """Use the next member from now on, but keep the connection to this one."""
        self._turn += 1
        self.member = self._members[self._turn % len(self._members)]

    def hang_up(self) -> None:
        """Close the connection."""
        found = self._connections.pop(self.member, None)
        if found is not None:
            found.close()

    def run(self) -> None:
        """Repeat the operation until :meth:`finish` or a violation."""
        try:
            while not self.over.is_set():
                self.step()
        except BaseException as error:
            self._failure = error
        finally:
            self.hang_up()
            for connection in self._connections.values():
                connection.close()

    def step(self) -> None:
        """Run the operation once."""
        raise NotImplementedError

    def check(self) -> None:
        """Raise the recorded violation, if there is one."""
        if self._failure is not None:
            raise self._failure

    def finish(self) -> None:
        """Stop, and raise the recorded violation, if there is one.

        Raises:
            Violation: it hangs.
        """
        self.over.set()
        self.join(_JOIN_TIMEOUT_S)
        if self.is_alive():
            raise Violation(f"{self.name} hangs at {self.member.name}")
        self.check()


class AuditedWriter(FailoverClient):
    """Makes writes with unique values, and reports the results to the auditor.

    Args:
        gate: is gone through for each write.
        pause_s: between two writes.
        timeout_s: for one write.
    """

    def __init__(
        self,
        name: str,
        members: Sequence[ServerProcess],
        first: int,
        auditor: Auditor,
        dice: Dice,
        gate: WriteGate,
        pause_s: float,
        timeout_s: float = ATTEMPT_TIMEOUT_S,
    ) -> None:
        super().__init__(name, members, first)
        self.acknowledged: deque[tuple[float, float]] = deque(maxlen=256)  # when writes began and were acknowledged
        self._auditor = auditor
        self._dice = dice
        self._gate = gate
        self._pause_s = pause_s
        self._timeout_s = timeout_s

    def step(self) -> None:
        """Make one write."""
        if not self._gate.enter(0.1):
            return
        began_s = time.monotonic()
        try:
            acknowledged = write(self.client, self._dice.changes(), self._auditor, is_passing, self._timeout_s)
        finally:
            self._gate.leave()
        if acknowledged:
            self.acknowledged.append((began_s, time.monotonic()))
        else:
            self.move_on()
        self.over.wait(self._pause_s)

    def first_after(self, began_s: float) -> float | None:
        """Return when the first write that began after ``began_s`` was acknowledged, or None."""
        return next((acknowledged_s for since_s, acknowledged_s in list(self.acknowledged) if since_s > began_s), None)


class LeaseKeeper(FailoverClient):
    """Grants leases and renews them twice a second, through any member.

    Args:
        leases: their ids.
        ttl_s: of each.
    """

    def __init__(
        self, name: str, members: Sequence[ServerProcess], first: int, leases: Sequence[int], ttl_s: int
    ) -> None:
        super().__init__(name, members, first)
        self.renewals = 0
        self.longest_gap_s = 0.0  # between two renewals
        self.granted = threading.Event()
        self._leases = leases
        self._ttl_s = ttl_s
        self._stream: GrpcStream | None = None
        self._renewed_s = 0.0

    def step(self) -> None:
        """Renew all leases."""
        if not self.granted.is_set():
            self._grant()
            return
        stream = self._stream
        if stream is None:
            stream = self._stream = GrpcStream(self.client, KEEP_ALIVE)
        before = len(stream.messages)
        for lease in self._leases:
            stream.send(pb.LeaseKeepAliveRequest(ID=lease))
        wanted = before + len(self._leases)
        if not stream.wait_for(lambda messages: len(messages) >= wanted, ATTEMPT_TIMEOUT_S):
            self.move_on()
            return
        for message in stream.messages[before:]:
            self.take(message)
        self.over.wait(_KEEPALIVE_INTERVAL_S)

    def take(self, response: Message) -> None:
        """Check a response.

        Raises:
            Violation: the lease is gone.
        """
        assert isinstance(response, pb.LeaseKeepAliveResponse)
        now_s = time.monotonic()
        gap_s = now_s - self._renewed_s
        if response.TTL <= 0:
            raise Violation(f"{self.member.name}: lease {response.ID:x} has ended {gap_s:.1f} s after a renewal")
        self.longest_gap_s = max(self.longest_gap_s, gap_s)
        self._renewed_s = now_s
        self.renewals += 1

    def hang_up(self) -> None:
        """See :meth:`FailoverClient.hang_up`."""
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.close()
        super().hang_up()

    def _grant(self) -> None:
        for lease in self._leases:
            reply = self.client.call(pb.LeaseGrantRequest(ID=lease, TTL=self._ttl_s), ATTEMPT_TIMEOUT_S)
            if reply.code and reply.text != "etcdserver: lease already exists":
                self.move_on()
                return
        self._renewed_s = time.monotonic()
        self.granted.set()
