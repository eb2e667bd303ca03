"""One member: a real :class:`RaftNode`, its disk, and the loop of ``server/core/raftdriver.py`` without its I/O."""

from collections.abc import Hashable, Sequence
from typing import NamedTuple

from tests.exhaustive.invariants import Applied, Elected, Fact, ReadAnswered, Sent
from twistedkv.raft import confchange
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import NO_LIMIT, RaftLog
from twistedkv.raft.messages import ConfState, Entry, EntryType, HardState, Message, ReadState, Ready, Role
from twistedkv.raft.node import RaftNode

# No timeout ever expires by itself: an election is an event. The other two values are those of a real member.
_SETTINGS = {"election_ticks": NO_LIMIT, "check_quorum": False, "answers_commits": False, "commits_alone": True}


class Disk(NamedTuple):
    """What a member has synced."""

    hard_state: HardState
    entries: tuple[Entry, ...]


class NoRandom:
    """Takes the place of the random numbers, which only affect timeouts."""

    def randrange(self, stop: int) -> int:
        return 0


class Member:
    """The whole state of a member.

    Attributes:
        is_slow: whether other events can happen during a sync. Otherwise a sync is part of the step that needs it.
        actions: the actions that may still happen at this member.
    """

    def __init__(self, me: int, conf_state: ConfState, disk: Disk, *, last_term: int, pre_vote: bool) -> None:
        self.config = RaftConfig(me, NoRandom(), pre_vote=pre_vote, **_SETTINGS)
        self.first_conf_state = conf_state
        self.disk = disk
        self.is_slow = False
        self.actions: list[Hashable] = []
        self.facts: list[Fact] = []  # Those of the current step.
        self._last_term = last_term
        self.start(conf_state, applied=0)

    def start(self, conf_state: ConfState, applied: int) -> None:
        """Start from the disk, with a database that has applied the log up to an index."""
        self.node = RaftNode(self.config, RaftLog(self.disk.entries), self.disk.hard_state, conf_state, applied)
        self.node.connect(take_snapshot=_no_snapshot, can_take=_always, takes_early_commits=_always)
        self.hard_state = self.disk.hard_state  # The next sync stores this.
        self.writing: Ready | None = None
        self.leads = False

    @property
    def outline(self) -> Hashable:
        """The part of the state that limits which messages can exist. See :mod:`tests.exhaustive.search`."""
        node, (term, vote, _) = self.node, self.disk.hard_state
        in_memory = node.term, node.vote, node.role, node.configuration, self.entries
        as_leader = ()
        if self.leads:
            reads = node._as_leader._reads
            rounds = [(each.index, *each.requests) for each in reads._rounds]
            as_leader = max(node.commit, node.early_commit), reads._number, *rounds
        return term, vote, self.disk.entries, *in_memory, as_leader, tuple(self.actions)

    @property
    def entries(self) -> tuple[Entry, ...]:
        return tuple(self.node.log.slice(1, self.node.log.last_index))

    @property
    def read_rounds(self) -> int:
        """How many rounds of reads this member has begun as the leader, or may begin for its waiting requests."""
        leader = self.node._as_leader
        return max(leader._reads._number, leader.pending_reads) if leader else 0

    def drive(self) -> None:
        """Do all work that need not wait for a slow disk."""
        node = self.node
        if node.role is Role.LEADER and not self.leads:
            self.facts.append(Elected(self.config.id, node.term, self.entries))
        self.leads = node.role is Role.LEADER
        if not self.leads:
            # Reduction: states do not differ in what is left from an earlier leadership. This hides nothing, because
            # code that used these values would now raise an exception.
            node.progress, node.early_commit = dict.fromkeys(node.progress), None
        if self.writing:
            node.take_soft_state()
            self._send(*node.take_unsynced())
            self._apply(node.take_durable())
            self._lose_responses()
        elif node.has_ready():
            ready = node.ready()
            self.hard_state = ready.hard_state or self.hard_state
            self._send(ready.messages, ready.read_states)
            if not ready.must_sync:
                self._finish(ready)
            else:
                self.writing = ready
                if not self.is_slow:
                    self.sync()
            self.drive()

    def sync(self) -> None:
        """Complete the write in progress."""
        ready, self.writing = self.writing, None
        entries = self.disk.entries
        if ready.entries:
            entries = (*entries[: ready.entries[0].index - 1], *ready.entries)
        self.disk = Disk(self.hard_state, entries)
        self._finish(ready)

    def take_facts(self) -> list[Fact]:
        facts, self.facts = self.facts, []
        return facts

    def _finish(self, ready: Ready) -> None:
        self._send(ready.responses)
        self._apply(ready.committed)
        self.node.advance(ready)

    def _send(self, messages: Sequence[Message], read_states: Sequence[ReadState] = ()) -> None:
        self.facts += map(Sent.of, messages)
        self.facts += [ReadAnswered(read.context, read.index) for read in read_states]

    def _apply(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            # With the later terms, it is no new fact if a member applies the same entry in one of them.
            self.facts += [
                Applied(entry, term) for term in {self.node.term, *range(self.node.term, self._last_term + 1)}
            ]
            if entry.type is not EntryType.NORMAL:
                self.node.apply_conf_change(confchange.decode(entry))

    def _lose_responses(self) -> None:
        """Of the responses that wait for the next write, keep only the last one of each type for each receiver.

        Reduction: otherwise repeated messages would add responses without end. The network can lose the others, too.
        This hides faults that need two such responses from the same write.
        """
        outbox = self.node.outbox
        last = {(message.type, message.to): message for message in outbox.responses}
        outbox.responses = [last[kind] for kind in sorted(last)]


def _no_snapshot(member: int) -> None:
    return None


def _always(*_: object) -> bool:
    return True
