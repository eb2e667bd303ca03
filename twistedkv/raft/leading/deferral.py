"""Which messages a busy leader holds back, because no client waits for them.

A request needs only a quorum. So a leader that has many requests in each heartbeat interval sends them at once only to
the voters that were the quickest last time. A few milliseconds later, the driver calls
:meth:`~twistedkv.raft.node.RaftNode.send_deferred`, which sends what was held back:

* The other voters are asked to confirm a read if the quickest ones are late.
* A member without clients gets the entries and the commit index that it lacks, in one message and for one disk write.
  Members that have clients, or do not say whether they have any, get both at once.

Raft allows any message to be delayed, so none of this affects safety. If the driver's call does not come, the next
heartbeat has the same effect.

The cost is a slower failover in some cases: a follower that lacks the last entries cannot win an election, so the
cluster may have to wait for another follower's timeout.
"""

from collections.abc import Collection


class QuorumSelector:
    """Tracks how often a leader needs a quorum for reads or for writes, and selects the voters that it asks first.

    Args:
        busy_rounds: see :attr:`~twistedkv.raft.config.RaftConfig.busy_rounds`.

    Attributes:
        is_busy: whether there were at least ``busy_rounds`` rounds in this heartbeat interval or in the last one.
    """

    def __init__(self, busy_rounds: int) -> None:
        self.is_busy = False
        self._busy_rounds = busy_rounds
        self._rounds = 0  # The number of rounds in this heartbeat interval.
        self._quickest: Collection[int] = ()  # The voters of the last quorum, or empty if all members are asked.

    def begin_round(self) -> None:
        """Count a batch of requests, before its messages are sent."""
        if not self._rounds:
            # The first round of each interval asks all voters. Otherwise a voter that has become much quicker than the
            # selected ones would never be noticed.
            self.ask_all()
        self._rounds += 1
        if self._rounds >= self._busy_rounds:
            self.is_busy = True

    def reached(self, quorum: Collection[int]) -> None:
        """Record the voters that were the first to answer, so that the next rounds ask them first."""
        self._quickest = quorum

    def ask_all(self) -> None:
        """Ask all members in every round, until the next quorum is reached."""
        self._quickest = ()

    def spares(self, member: int) -> bool:
        """Whether a round is expected to reach its quorum without this member."""
        return self.is_busy and bool(self._quickest) and member not in self._quickest

    def end_interval(self) -> None:
        """End a heartbeat interval: update :attr:`is_busy`, and restart the count of rounds."""
        self.is_busy = self._rounds >= self._busy_rounds
        self._rounds = 0
