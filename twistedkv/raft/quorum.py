"""What a majority of voters has acknowledged or voted for, also in joint consensus.

In joint consensus a decision needs two majorities, of the incoming and of the outgoing voters (Raft §6). An empty set
of voters agrees with everything, so a normal configuration is a joint one without outgoing voters.
"""

from collections.abc import Callable, Collection, Mapping
from enum import Enum

EVERYTHING = (1 << 64) - 1  # The commit index of an empty set of voters.


class VoteResult(Enum):
    """The result of the votes so far."""

    PENDING = "pending"  # Both results are still possible.
    LOST = "lost"
    WON = "won"


def majority_committed(voters: Collection[int], acknowledged: Callable[[int], int]) -> int:
    """The highest index acknowledged by a majority of ``voters`` (Raft §5.3)."""
    if not voters:
        return EVERYTHING
    indexes = sorted(map(acknowledged, voters))
    return indexes[(len(indexes) - 1) // 2]  # A majority is at or above this index.


def joint_committed(incoming: Collection[int], outgoing: Collection[int], acknowledged: Callable[[int], int]) -> int:
    """The highest index acknowledged by majorities of both sets of voters (Raft §6)."""
    committed = majority_committed(incoming, acknowledged)
    return min(committed, majority_committed(outgoing, acknowledged)) if outgoing else committed


def majority_vote(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Whether a majority of ``voters`` has voted yes, or no longer can. ``votes`` has only the votes received."""
    if not voters:
        return VoteResult.WON
    needed = len(voters) // 2 + 1
    granted = missing = 0
    for voter in voters:
        vote = votes.get(voter)
        if vote:
            granted += 1
        elif vote is None:
            missing += 1
    if granted >= needed:
        return VoteResult.WON
    return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST


def joint_vote(incoming: Collection[int], outgoing: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """The result of a vote in joint consensus: won if both sets of voters agree, lost if one rejects (Raft §6)."""
    if not outgoing:
        return majority_vote(incoming, votes)
    results = majority_vote(incoming, votes), majority_vote(outgoing, votes)
    if VoteResult.LOST in results:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON
