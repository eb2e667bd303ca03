"""Linearizable reads without a log entry: a leader confirms with a quorum that it still leads (Raft thesis §6.4).

The leader notes the last index that any member may have applied, and sends heartbeats. When a quorum has responded, a
read may be served from any state that has applied that index. All waiting reads share one round of heartbeats. The
heartbeats carry the number of the round, because responses to earlier heartbeats prove nothing (etcd-io/raft#397).
"""

import struct
from collections import deque
from collections.abc import Collection
from dataclasses import dataclass
from typing import NamedTuple

from twistedkv.raft.quorum import VoteResult, joint_vote

# The maximum number of pending reads, which take about 500 bytes each. Further requests are dropped, and their senders
# repeat them.
MAX_READS = 4096

_NUMBER = struct.Struct(">Q")  # The number of a round. Followers return these bytes unchanged.


class ReadRequest(NamedTuple):
    """A read request: ``sender`` is the requesting member, ``context`` its identifier."""

    sender: int
    context: bytes


@dataclass(slots=True)
class ReadRound:
    """The reads that share one confirmation."""

    number: int
    index: int  # The read index, as of the start of the round.
    requests: list[ReadRequest]
    acknowledged: dict[int, bool]  # True for each member that has confirmed the round, including the leader.


class ReadIndex:
    """The pending reads of a leader, during one term."""

    def __init__(self) -> None:
        self.waiting: list[ReadRequest] = []  # The reads for the next round.
        self.count = 0  # The number of all pending reads.
        self._postponed: list[ReadRequest] = []  # The reads that wait for resume().
        self._rounds = deque[ReadRound]()
        self._number = 0
        self._checked = 0  # The number of the newest round at the last call of check_late().

    def add(self, request: ReadRequest, *, postpone: bool) -> None:
        """Add a read for the next round, or with ``postpone`` for the first round after :meth:`resume`."""
        if self.count < MAX_READS:
            self.count += 1
            (self._postponed if postpone else self.waiting).append(request)

    def resume(self) -> None:
        """Let the postponed reads take part in the next round."""
        if self._postponed:
            self.waiting += self._postponed
            self._postponed = []

    def take_waiting(self) -> list[ReadRequest]:
        """Remove and return the reads for the next round, because they need no confirmation."""
        waiting, self.waiting = self.waiting, []
        self.count -= len(waiting)
        return waiting

    def begin(self, committed: int, node_id: int) -> None:
        """Start a round for all waiting reads."""
        self._number += 1
        self._rounds.append(ReadRound(self._number, committed, self.waiting, {node_id: True}))
        self.waiting = []

    def check_late(self) -> bool:
        """Whether a round that had begun before the last call is still unconfirmed."""
        checked, self._checked = self._checked, self._number
        return bool(self._rounds) and self._rounds[0].number <= checked

    @property
    def context(self) -> bytes:
        """The context for heartbeats: the number of the last unconfirmed round, or empty."""
        return _NUMBER.pack(self._rounds[-1].number) if self._rounds else b""

    def acknowledge(
        self, sender: int, context: bytes, voters: Collection[int], outgoing: Collection[int]
    ) -> list[ReadRound]:
        """Record the response to a heartbeat. Returns the rounds that a quorum has now confirmed.

        A response to a later round also confirms the earlier ones.
        """
        if len(context) != _NUMBER.size:
            return []
        (number,) = _NUMBER.unpack(context)
        if number > self._number:
            return []  # No such round was started.
        done = 0
        for position, pending in enumerate(self._rounds):
            if pending.number <= number:
                pending.acknowledged[sender] = True
                if joint_vote(voters, outgoing, pending.acknowledged) is VoteResult.WON:
                    done = position + 1
        confirmed = [self._rounds.popleft() for _ in range(done)]
        for pending in confirmed:
            self.count -= len(pending.requests)
        return confirmed
