"""Checks on the members' disks that what they apply or acknowledge is durable.

No commit index serves as proof, because that of a follower may still depend on its own sync.
"""

from typing import Any, NamedTuple

from tests.simulation.checks.truth import Violation
from twistedkv.raft.messages import Message, MessageType
from twistedkv.server.member import Member

_FOUNDING_TERM = 1  # Each of the first members writes these entries by itself.


class _Voters(NamedTuple):
    """The voters after an entry that has changed them."""

    since: int
    ids: frozenset[int]
    former: frozenset[int]


class DurabilityChecks:
    """Compares the members' actions with what their logs have synced.

    Args:
        world: a :class:`~tests.simulation.world.World`.
    """

    def __init__(self, world: Any) -> None:
        self._world = world
        self._voters = _Voters(0, frozenset(), frozenset())
        # By term and change of the voters: where the leader's log ended when it had applied the change.
        self._in_force_after: dict[tuple[int, int], int] = {}

    def leads(self, member: Member) -> None:
        """Note which voters a leader counts; called after each of its calls."""
        node, since = member.wal.node, self._voters.since
        if member.state.applier.applied_index >= since:
            self._in_force_after.setdefault((node.term, since), node.log.last_index)

    def first_applied(self, name: str, index: int, term: int) -> None:
        """Check that a majority of the voters has synced an entry that is applied for the first time.

        A change of the voters takes effect when it is applied. So the former voters may commit the entries that a
        leader has appended until then.
        """
        machines, voters = self._world.machines, self._voters
        if term != _FOUNDING_TERM:
            holders = {member_id for member_id, machine in machines.items() if machine.has_synced(index, term)}
            may_be_former = index <= self._in_force_after.get((term, voters.since), index)
            if not (_is_majority(holders, voters.ids) or (may_be_former and _is_majority(holders, voters.former))):
                count = f"{len(holders & voters.ids)} of {len(voters.ids)} voters"
                raise Violation(f"{name} applies entry {index}, which only {count} have synced")
            if all(each.member.wal.node.commit < index for each in machines.values() if each.leads):
                self._world.note("applied early", 0, name, index)

    def members_changed(self, index: int, term: int) -> None:
        """The true history has reached an entry that may have changed the voters."""
        ids = frozenset(each.id for each in self._world.truth.membership.voters())
        if ids != self._voters.ids:
            self._voters = _Voters(index, ids, frozenset() if term == _FOUNDING_TERM else self._voters.ids)

    def sent(self, message: Message) -> None:
        """Check an acknowledgement, a commit index or a read index."""
        if message.type is MessageType.APPEND_RESPONSE and not message.reject:
            self._acknowledges(message)
        elif message.type in (MessageType.APPEND, MessageType.HEARTBEAT):
            self._announces(message, "commit index", message.commit)
        elif message.type is MessageType.READ_INDEX_RESPONSE:
            self._announces(message, "read index", message.index)

    def _acknowledges(self, response: Message) -> None:
        """The sender has synced the entries, unless a later leader has already replaced them."""
        machine = self._world.machines[response.sender]
        if response.index > machine.log.synced_index and response.term >= machine.log.synced_term:
            raise Violation(f"{machine.name} acknowledges entry {response.index}, which it has not synced")

    def _announces(self, message: Message, what: str, index: int) -> None:
        """A member without the extension gets no index that its leader has not committed."""
        if not self._world.network.announces_extensions(message.to):
            node = self._world.machines[message.sender].node
            if node is not None and index > node.commit:
                raise Violation(f"{message.to:x} lacks early commits, and gets the uncommitted {what} {index}")


def _is_majority(members: set[int], voters: frozenset[int]) -> bool:
    return 2 * len(members & voters) > len(voters)
