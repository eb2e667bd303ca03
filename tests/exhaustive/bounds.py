"""The limits of each search: the members, their first state, and the actions that may happen."""

from collections import deque
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from tests.exhaustive.events import (
    Action,
    AddVoter,
    Campaign,
    Crash,
    LoseClients,
    Read,
    Receive,
    Remove,
    Transfer,
    Unreachable,
    Write,
    run,
)
from tests.exhaustive.invariants import Fact, Sent
from tests.exhaustive.member import Disk, Member
from twistedkv.raft.messages import ConfState, Entry, HardState


class Start(NamedTuple):
    """The first state of a cluster, in which entry 1 is applied. A prepared one saves the events that led to it."""

    text: str
    disks: dict[int, Disk] | None = None  # Without them, the cluster is new, and elects member 1.


_FIRST = Entry(term=1, index=1, data=b"")
SETTLED = Start("Member 1 leads term 1, and all members have applied entry 1.")
LEADERLESS = Start(
    "All members have applied entry 1 of term 1, and have restarted.",
    dict.fromkeys((1, 2, 3), Disk(HardState(term=1, vote=1, commit=1), (_FIRST,))),
)
FORKED = Start(  # Raft, figure 8 (b)
    "Entry 1 is applied, and nobody leads. Only member 1 has entry 2 of term 1. Only member 3 has entry 2 of term 2,\n"
    "and it has campaigned in term 3 without success. The others are in term 2.",
    {
        1: Disk(HardState(term=2, vote=0, commit=1), (_FIRST, Entry(term=1, index=2, data=b"value"))),
        2: Disk(HardState(term=2, vote=3, commit=1), (_FIRST,)),
        3: Disk(HardState(term=3, vote=3, commit=1), (_FIRST, Entry(term=2, index=2, data=b""))),
    },
)
STALE_LOG = Start(
    "Nobody leads. Members 2 and 3 have applied entry 2 of term 2. Member 1 has entries 2 and 3 of term 1 instead.",
    {
        1: Disk(HardState(term=2, vote=0, commit=1), tuple(Entry(1, index, b"") for index in (1, 2, 3))),
        **dict.fromkeys((2, 3), Disk(HardState(term=2, vote=3, commit=2), (_FIRST, Entry(term=2, index=2, data=b"")))),
    },
)


@dataclass(frozen=True)
class Bound:
    actions: dict[int, list[Action]]  # By member. Each happens at most once, and they happen in any order.
    slow: tuple[int, ...] = ()  # The members at which other events can happen during a sync.
    start: Start = SETTLED
    voters: int = 3
    learners: int = 0
    sides: tuple[tuple[int, ...], ...] = ()  # If there are any, only members on the same side reach each other.
    # Reduction: most bounds have no pre-vote, which only prevents elections. They hide faults in the pre-vote itself.
    pre_vote: bool = False
    read_rounds: int = 2  # For each leader. Without a limit, each repetition of a request would begin another round.

    @cached_property
    def last_term(self) -> int:
        """The highest term that the cluster can reach."""
        first = max(disk.hard_state.term for disk in self.start.disks.values()) if self.start.disks else 1
        return first + sum(isinstance(action, Campaign | Transfer) for own in self.actions.values() for action in own)

    def connects(self, one: int, other: int) -> bool:
        return not self.sides or any(one in side and other in side for side in self.sides)

    def first_state(self) -> tuple[list[Member], list[Fact]]:
        """The members, and the facts so far. The network is empty."""
        ids = tuple(range(1, self.voters + self.learners + 1))
        conf_state = ConfState(voters=ids[: self.voters], learners=ids[self.voters :])
        disks = self.start.disks or dict.fromkeys(ids, Disk(HardState(), ()))
        members = {
            me: Member(me, conf_state, disks[me], last_term=self.last_term, pre_vote=self.pre_vote) for me in ids
        }
        if not self.start.disks:
            members[1].node.campaign()
        pending, facts = deque[Fact](), []
        for member in members.values():
            member.drive()
            pending += member.take_facts()
        while pending:
            match pending.popleft():
                case Sent(message=message):
                    pending += run(Receive(message), members[message.to])
                case fact:
                    facts.append(fact)
        for me, member in members.items():
            member.is_slow = me in self.slow
            member.actions = list(self.actions.get(me, ()))
        return list(members.values()), facts


# For `make test-slow`. Each fault is found in one of the bounds that the unchanged code must pass.
SMALL = {
    "reads-during-a-write": Bound({1: [Write(), Read()], 2: [Read()]}, slow=(1, 2, 3)),
    "reads-at-an-old-leader": Bound({1: [Read()], 2: [Read()], 3: [Campaign()]}),
    "read-at-a-new-leader": Bound({1: [Write()], 2: [Read()], 3: [Campaign()]}),
    "two-reads-at-an-old-leader": Bound({1: [Read(), Read()], 3: [Campaign()]}),
    "read-and-crash": Bound({1: [Write(), Crash()], 3: [Campaign(), Read()]}),
    "leader-crashes": Bound({1: [Write(), Crash()], 3: [Campaign()]}, slow=(1,)),
    "follower-crashes": Bound({1: [Write()], 2: [Crash()], 3: [Campaign()]}, slow=(2,)),
    "candidate-crashes": Bound({1: [Write()], 3: [Campaign(), Crash(), Campaign()]}, slow=(3,)),
    "voter-crashes": Bound({1: [Campaign()], 2: [Crash()], 3: [Campaign()]}, start=LEADERLESS),
    "leader-returns": Bound({1: [Write(), Campaign()], 3: [Campaign()]}),
    "figure-8": Bound({1: [Campaign(), Crash()], 3: [Campaign()]}, slow=(1,), start=FORKED, sides=((1, 2), (1, 3))),
    "stale-log": Bound({1: [Campaign()], 3: [Campaign()]}, start=STALE_LOG),
    "reports": Bound({1: [Write(), Read(), Unreachable(2)], 2: [LoseClients()]}, slow=(1,)),
    "five-voters": Bound({1: [Write()], 2: [Read()], 5: [Campaign()]}, voters=5, sides=((1, 2, 3), (3, 4, 5))),
    "transfer": Bound({1: [Write(), Read(), Transfer(3)]}),
    "pre-vote": Bound({1: [Write(), Crash(keeps_database=True)], 3: [Campaign()]}, pre_vote=True),
    "promotion": Bound({1: [AddVoter(4)], 3: [Campaign()]}, learners=1),
    "leader-is-removed": Bound({1: [Remove(1)], 3: [Campaign()]}),
}

# For `make test-long`.
LARGE = {
    "slow-disks": Bound({1: [Write(), Crash()], 3: [Campaign()]}, slow=(1, 2, 3)),
    "all-crash": Bound({1: [Write(), Crash()], 2: [Crash(keeps_database=True)], 3: [Campaign(), Crash()]}, slow=(1, 2)),
    "reads-write-and-election": Bound({1: [Write(), Read()], 2: [Read()], 3: [Campaign()]}),
    "three-writes": Bound({1: [Write(), Write(), Campaign()], 3: [Campaign(), Write()]}),
    "figure-8-all-links": Bound({1: [Campaign(), Crash()], 3: [Campaign()]}, slow=(1,), start=FORKED),
    "five-voters-all-links": Bound({1: [Write()], 5: [Campaign()]}, voters=5),
    "promotion-and-write": Bound({1: [AddVoter(4), Write()], 3: [Campaign()]}, learners=1),
    "removal-and-read": Bound({1: [Remove(2), Read()], 2: [Read()], 3: [Campaign()]}),
    "two-removals": Bound({1: [Remove(2), Remove(3), Write()], 3: [Campaign()]}),
}
