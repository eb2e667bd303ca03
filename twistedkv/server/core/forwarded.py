"""Proposals that other members forward to this one, because they believe that it is the leader.

During an election or a leadership transfer, Raft would drop them, and their clients would get an error or wait for a
timeout. So they are held until there is a leader again. etcd holds them during an election, but not during a transfer.
They are also held while the leader is full, because too much of its log is not applied.

A proposal that is bound to a term is held, too. Raft drops it if that term has ended by then.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final, NamedTuple

from twisted.internet.interfaces import IReactorTime

from twistedkv.raft.log import payload_bytes
from twistedkv.raft.messages import EntryType, Message, Role
from twistedkv.raft.node import RaftNode
from twistedkv.server.versions.v2guard import V2Guard

# A proposal is held for this many election timeouts, the longest wait for an election. After a transfer, its proposer
# waits as long before it reports a timeout, so that a client's next write is not followed by the one that has failed.
HOLD_TIMEOUTS: Final = 2


class _Held(NamedTuple):
    proposal: Message
    size_bytes: int
    until_s: float


@dataclass(kw_only=True, eq=False)
class ForwardedProposals:
    """Passes forwarded proposals to the Raft node as soon as it can append them or send them on."""

    node: RaftNode
    guard: V2Guard
    clock: IReactorTime
    election_s: float

    def __post_init__(self) -> None:
        self.held: deque[_Held] = deque()  # The held proposals, in the order of arrival.
        self.held_bytes = 0

    def add(self, proposal: Message) -> None:
        """Pass a ``PROPOSE`` or ``BOUND_PROPOSE`` message to the node, or hold it.

        The message is dropped if the held proposals would exceed what a leader may have uncommitted.
        """
        if self.held:
            self.pass_on()  # The held proposals go first, so that the new one does not overtake them.
        if self._can_pass_on and not self._has_to_wait(proposal):
            self._step(proposal)
        else:
            until_s = self.clock.seconds() + HOLD_TIMEOUTS * self.election_s
            self._hold(_Held(proposal, payload_bytes(proposal.entries), until_s))

    def pass_on(self) -> None:
        """Drop the proposals that are too old, and pass on those that can be taken now. Call it while any are held."""
        now_s = self.clock.seconds()
        while self.held and self.held[0].until_s < now_s:
            self.held_bytes -= self.held.popleft().size_bytes
        if not self._can_pass_on:
            return
        held, self.held, self.held_bytes = self.held, deque(), 0
        for forwarded in held:
            if not self._can_pass_on or self._has_to_wait(forwarded.proposal):
                self._hold(forwarded)
            else:
                self._step(forwarded.proposal)

    @property
    def _can_pass_on(self) -> bool:
        node = self.node
        if node.role is Role.LEADER:
            return not node.transferee and not node.is_full
        return bool(node.leader)

    def _has_to_wait(self, proposal: Message) -> bool:
        """Whether the proposal changes the members before the leader has applied all earlier terms, and would be lost.

        The proposal does not wait for another membership change. It was checked against the old members, so it is
        ignored, as in etcd.
        """
        raft_log = self.node.log
        has_begun = raft_log.term(raft_log.applied) == self.node.term
        return not has_begun and any(entry.type is not EntryType.NORMAL for entry in proposal.entries)

    def _hold(self, held: _Held) -> None:
        if self.held_bytes + held.size_bytes <= self.node.config.max_uncommitted_bytes:
            self.held.append(held)
            self.held_bytes += held.size_bytes

    def _step(self, proposal: Message) -> None:
        # The proposal is screened now, not on arrival: a member that would crash on an entry may have joined since
        # then, or have become the leader.
        if self.guard.screen(proposal):
            self.node.step(proposal)
