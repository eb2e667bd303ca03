"""Raft for a member that has its log and its vote, but has lost the state before the log's beginning. No I/O.

The member tells the leader that it has no entries. Every leader, also one of etcd, then sends a snapshot, or the log
from its first entry. Claiming less than the truth is safe, and votes are given by the real log, so no entry that the
member has acknowledged can be lost. It never leads and stores no new entries.

A leader does not go back behind what a member has acknowledged to it. Only a new term makes it forget that.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from twistedkv.raft.candidate import RESPONSE_TO
from twistedkv.raft.messages import Entry, HardState, Message, MessageType
from twistedkv.raft.validation import is_valid
from twistedkv.storage.wal.format import Recovered

PATIENCE: Final = 30  # heartbeats of a leader that was asked to hand over, until it is made to step down


class Refill:
    """Answers the messages of other members.

    Attributes:
        state: must be durable before the answers are sent.
        entries: the beginning of the log, as far as a leader has sent it.
    """

    def __init__(self, me: int, wal: Recovered) -> None:
        self.state = wal.hard_state
        self.entries: list[Entry] = []
        self._me = me
        self._needed = wal.snapshot.index
        self._last = wal.entries[-1].term if wal.entries else wal.snapshot.term, wal.last_index
        self._stuck = 0  # heartbeats of this term that count on entries which this member does not have

    @property
    def is_complete(self) -> bool:
        """Whether :attr:`entries` reach the member's own log."""
        return len(self.entries) >= self._needed

    def step(self, message: Message, others: Sequence[int]) -> list[Message]:
        """The answers to a message. ``others`` are the members that could take over from the leader."""
        kind = message.type
        if not is_valid(message) or kind not in (MessageType.APPEND, MessageType.HEARTBEAT, *RESPONSE_TO):
            return []
        if message.term > self.state.term and kind is not MessageType.PRE_VOTE:
            self._begin_term(message.term)
        if kind in RESPONSE_TO:
            answers = [self._vote(message)]
        elif message.term < self.state.term:
            answers = [Message(MessageType.APPEND_RESPONSE, message.sender)]  # its term makes the leader step down
        elif kind is MessageType.APPEND:
            answers = [self._append(message)]
        else:
            answers = self._heartbeat(message, [each for each in others if each != message.sender])
        for answer in answers:
            answer.sender, answer.term = answer.sender or self._me, answer.term or self.state.term
        return answers

    def _begin_term(self, term: int) -> None:
        self.state, self._stuck = HardState(term, 0, self.state.commit), 0

    def _vote(self, message: Message) -> Message:
        term, vote, _ = self.state
        is_free = message.term > term or (message.term == term and vote in (0, message.sender))
        if not is_free or (message.log_term, message.index) < self._last:  # Raft §5.2, §5.4.1
            return Message(RESPONSE_TO[message.type], message.sender, reject=True)
        if message.type is not MessageType.PRE_VOTE:
            self.state = self.state._replace(vote=message.sender)
        return Message(RESPONSE_TO[message.type], message.sender, term=message.term)

    def _append(self, message: Message) -> Message:
        entries, answer = self.entries, Message(MessageType.APPEND_RESPONSE, message.sender, index=message.index)
        if message.index > len(entries):
            answer.reject, answer.reject_hint = True, len(entries)
        else:  # the needed entries are committed, so they are the same in the log of every leader
            entries += message.entries[len(entries) - message.index : self._needed - message.index]
            answer.index = len(entries)
        return answer

    def _heartbeat(self, message: Message, others: Sequence[int]) -> list[Message]:
        answers = [Message(MessageType.HEARTBEAT_RESPONSE, message.sender, context=message.context)]
        if message.commit > len(self.entries):  # a leader sends no more than it knows this member to have
            self._stuck += 1
            if self._stuck > PATIENCE:
                self._begin_term(self.state.term + 1)
            elif others and self._stuck == PATIENCE // 6:  # by now, all members have connected
                answers.append(Message(MessageType.TRANSFER_LEADER, message.sender, sender=others[0]))
        return answers
