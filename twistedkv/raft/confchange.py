"""Membership changes: adding, removing, promoting and demoting members, one at a time or by joint consensus.

A change of at most one voter is applied directly, because old and new majorities overlap (Raft thesis §4.1). Any other
change goes through a joint configuration, in which decisions need majorities of both old and new voters (Raft §6).
Configurations are immutable. The rules and error messages are those of etcd raft/confchange/confchange.go.
"""

from collections.abc import Iterable
from typing import NamedTuple

from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from twistedkv.pb import raft_pb2
from twistedkv.raft.messages import ConfState, Entry, EntryType

ConfChange = raft_pb2.ConfChange | raft_pb2.ConfChangeV2


class ConfChangeError(Exception):
    """The change is invalid for the current configuration; nothing was changed."""


class Configuration(NamedTuple):
    """The voters and learners of a cluster. The configuration is joint if ``outgoing`` is not empty."""

    voters: frozenset[int] = frozenset()
    outgoing: frozenset[int] = frozenset()
    learners: frozenset[int] = frozenset()  # A learner is neither in ``voters`` nor in ``outgoing``.
    # The outgoing voters that become learners when the joint configuration ends.
    learners_next: frozenset[int] = frozenset()
    auto_leave: bool = False  # Whether the leader ends the joint configuration automatically.

    @classmethod
    def of(cls, state: ConfState) -> Configuration:
        """Create the configuration from a saved ``state``."""
        groups = (state.voters, state.voters_outgoing, state.learners, state.learners_next)
        voters, outgoing, learners, learners_next = map(frozenset, groups)
        return cls(voters, outgoing, learners, learners_next, state.auto_leave)

    @property
    def state(self) -> ConfState:
        """The configuration in the form in which it is saved, with ascending ids."""
        groups = (self.voters, self.learners, self.outgoing, self.learners_next)
        voters, learners, outgoing, learners_next = (tuple(sorted(group)) for group in groups)
        return ConfState(voters, learners, outgoing, learners_next, self.auto_leave)

    @property
    def is_joint(self) -> bool:
        """Whether decisions need two majorities."""
        return bool(self.outgoing)

    @property
    def is_valid(self) -> bool:
        """Whether the configuration is valid: it has voters, and no member has two roles."""
        return (
            bool(self.voters)
            and 0 not in self.members
            and self.learners.isdisjoint(self.all_voters)
            and self.learners_next <= self.outgoing - self.voters
            and (self.is_joint or not self.auto_leave)
        )

    @property
    def all_voters(self) -> frozenset[int]:
        """The incoming and the outgoing voters together."""
        return self.voters | self.outgoing

    @property
    def members(self) -> frozenset[int]:
        """All members that receive the log."""
        return self.voters | self.outgoing | self.learners | self.learners_next

    def changed(self, change: raft_pb2.ConfChangeV2) -> Configuration:
        """Return the configuration after ``change``, applied directly or by joint consensus, as the change requests.

        Raises:
            ConfChangeError: the change is invalid.
        """
        if not change.changes and change.transition == raft_pb2.ConfChangeTransitionAuto:
            return self.leave_joint()
        if len(change.changes) > 1 or change.transition != raft_pb2.ConfChangeTransitionAuto:
            return self.enter_joint(change.changes, change.transition != raft_pb2.ConfChangeTransitionJointExplicit)
        return self.simple(change.changes)

    def simple(self, changes: Iterable[raft_pb2.ConfChangeSingle]) -> Configuration:
        """Change at most one voter, and any number of learners."""
        if self.is_joint:
            raise ConfChangeError("can't apply simple config change in joint config")
        new = self._apply(changes)
        if len(self.voters ^ new.voters) > 1:
            raise ConfChangeError("more than one voter changed without entering joint config")
        return new

    def enter_joint(self, changes: Iterable[raft_pb2.ConfChangeSingle], auto_leave: bool) -> Configuration:
        """Keep the current voters as outgoing ones, and change the incoming ones."""
        if self.is_joint:
            raise ConfChangeError("config is already joint")
        if not self.voters:
            raise ConfChangeError("can't make a zero-voter config joint")
        return self._replace(outgoing=self.voters, auto_leave=auto_leave)._apply(changes)

    def leave_joint(self) -> Configuration:
        """Drop the outgoing voters."""
        if not self.is_joint:
            raise ConfChangeError("can't leave a non-joint config")
        return Configuration(voters=self.voters, learners=self.learners | self.learners_next)

    def _apply(self, changes: Iterable[raft_pb2.ConfChangeSingle]) -> Configuration:
        voters, learners, learners_next = set(self.voters), set(self.learners), set(self.learners_next)
        for change in changes:
            node = change.node_id
            if node == 0 or change.type == raft_pb2.ConfChangeUpdateNode:
                continue  # The ID 0 marks a rejected change, and updates do not affect Raft.
            for group in (voters, learners, learners_next):
                group.discard(node)
            if change.type == raft_pb2.ConfChangeAddNode:
                voters.add(node)
            elif change.type == raft_pb2.ConfChangeAddLearnerNode:
                # A voter of either half cannot be a learner: an outgoing one becomes a learner later.
                (learners_next if node in self.outgoing else learners).add(node)
        if not voters:
            raise ConfChangeError("removed all voters")
        return self._replace(
            voters=frozenset(voters), learners=frozenset(learners), learners_next=frozenset(learners_next)
        )


def as_v2(change: ConfChange) -> raft_pb2.ConfChangeV2:
    """Convert the change to the general form."""
    if isinstance(change, raft_pb2.ConfChangeV2):
        return change
    single = raft_pb2.ConfChangeSingle(type=change.type, node_id=change.node_id)
    return raft_pb2.ConfChangeV2(changes=[single], context=change.context)


def encode(change: ConfChange) -> Entry:
    """Encode ``change`` as a log entry, without term and index."""
    kind = EntryType.CONF_CHANGE_V2 if isinstance(change, raft_pb2.ConfChangeV2) else EntryType.CONF_CHANGE
    return Entry(0, 0, change.SerializeToString(), kind)


def decode(entry: Entry) -> ConfChange:
    """Decode the change in a log entry."""
    if entry.type is EntryType.NORMAL:
        raise ValueError(f"entry {entry.index} is not a configuration change")
    kind = raft_pb2.ConfChangeV2 if entry.type is EntryType.CONF_CHANGE_V2 else raft_pb2.ConfChange
    try:
        change = kind.FromString(entry.data)
    except DecodeError as error:
        raise ValueError(f"entry {entry.index}: {error}") from None
    parts = change.changes if isinstance(change, raft_pb2.ConfChangeV2) else ()
    if any(map(_has_unknown_value, (change, *parts))):
        raise ValueError(f"entry {entry.index} has an unknown type of change")
    return change


def _has_unknown_value(part: Message) -> bool:
    """Whether an enum field of ``part`` has an unknown value.

    The parser stores an unknown value separately and returns the first known value instead, which would add a voter.
    """
    unknown = UnknownFieldSet(part)
    enums = {field.number for field in part.DESCRIPTOR.fields if field.enum_type is not None}
    return any(unknown[at].field_number in enums for at in range(len(unknown)))
