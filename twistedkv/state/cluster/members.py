"""The members of the cluster, and membership changes.

Sources: etcd ``server/etcdserver/api/membership/{member,cluster}.go`` for the ids and the JSON format.
"""

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from twistedkv import errors
from twistedkv.config.joining import is_replica
from twistedkv.pb import raft_pb2
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddNode
from twistedkv.raft.messages import ConfState


@dataclass(frozen=True, slots=True)
class MemberInfo:
    """A member of the cluster. It has no name and no client URLs until it has started for the first time."""

    id: int
    peer_urls: tuple[str, ...]
    name: str = ""
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False

    @property
    def is_replica(self) -> bool:
        """Whether it is a learner that was last started with ``--replica``. No result of an entry depends on this."""
        return is_replica(self.name, self.is_learner)

    def to_json(self) -> bytes:
        """Encode as in etcd's ``members`` bucket and in a ConfChange's context; empty fields are left out."""
        optional = {"isLearner": self.is_learner, "name": self.name, "clientURLs": self.client_urls}
        fields = {"id": self.id, "peerURLs": self.peer_urls} | {key: value for key, value in optional.items() if value}
        return json.dumps(fields, separators=(",", ":")).encode()

    @classmethod
    def from_json(cls, encoded: bytes) -> MemberInfo:
        """Decode the result of :meth:`to_json`."""
        try:
            fields = json.loads(encoded)
            return cls.from_fields(int(fields["id"]), fields)
        except (KeyError, TypeError, OverflowError, RecursionError) as error:
            raise ValueError(f"not a member record: {encoded!r}") from error

    @classmethod
    def from_fields(cls, member_id: int, fields: Mapping[str, object]) -> MemberInfo:
        """Build a member from the decoded JSON fields of :meth:`to_json`; any of them may be missing."""
        name = fields.get("name", "")
        if not isinstance(name, str):
            raise ValueError(f"the name of member {member_id:x} is not a string")
        peer_urls, client_urls = (_urls_in(fields, key, member_id) for key in ("peerURLs", "clientURLs"))
        return cls(member_id, peer_urls, name, client_urls, fields.get("isLearner") is True)


def _urls_in(fields: Mapping[str, object], key: str, member: int) -> tuple[str, ...]:
    found = fields.get(key) or []  # Go writes an empty list as null.
    if not isinstance(found, list) or not all(isinstance(text, str) for text in found):
        raise ValueError(f"the {key} of member {member:x} are not a list of strings")
    return tuple(found)


def member_id(peer_urls: Iterable[str], token: str) -> int:
    """The id of an initial member: the first 8 bytes of the SHA-1 of its sorted peer URLs and the cluster token."""
    return _hash_id(("".join(sorted(peer_urls)) + token).encode())


def cluster_id(member_ids: Iterable[int]) -> int:
    """The cluster id: the first 8 bytes of the SHA-1 of its initial members' ids, ascending, 8 bytes each."""
    return _hash_id(b"".join(member_id.to_bytes(8, "big") for member_id in sorted(member_ids)))


def _hash_id(data: bytes) -> int:
    return int.from_bytes(hashlib.sha1(data, usedforsecurity=False).digest()[:8], "big")


class Membership:
    """The members by id, as of the applied index, and the ids of removed members, which are never used again."""

    def __init__(
        self, members: Mapping[int, MemberInfo] | None = None, removed: Iterable[int] = (), max_learners: int = 1
    ) -> None:
        self.members: dict[int, MemberInfo] = dict(members or {})
        self.removed: set[int] = set(removed)
        self.max_learners = max_learners  # All members of a cluster must have the same value.

    @classmethod
    def from_records(
        cls, records: Mapping[bytes, bytes], removed: Iterable[bytes] = (), max_learners: int = 1
    ) -> Membership:
        """Load from the ``members`` bucket (key: the id in hex, value: JSON) and the keys of ``members_removed``."""
        loaded = [MemberInfo.from_json(value) for value in records.values()]
        return cls({member.id: member for member in loaded}, (int(hex_id, 16) for hex_id in removed), max_learners)

    def copy(self) -> Membership:
        """An independent copy, for changes that are not applied yet."""
        return Membership(self.members, self.removed, self.max_learners)

    def restore(self, other: Membership) -> None:
        """Take over the members of ``other``; do not use ``other`` afterwards."""
        self.members = other.members
        self.removed = other.removed

    def listed(self) -> Sequence[MemberInfo]:
        """All members, by ascending id."""
        return [self.members[member_id] for member_id in sorted(self.members)]

    def voters(self) -> Sequence[MemberInfo]:
        """All members except learners, by ascending id."""
        return [member for member in self.listed() if not member.is_learner]

    def conf_state(self) -> ConfState:
        """The configuration for Raft: voters and learners, by ascending id."""
        learners = (member.id for member in self.listed() if member.is_learner)
        return ConfState(tuple(member.id for member in self.voters()), tuple(learners))

    # Checks before a change is proposed. They raise NotEnoughStartedError if the started voters would not be a quorum.

    def check_add_voter(self) -> None:
        """Check that another voter can be added. A single started member may always add a second one."""
        started = _count_started(self.voters())
        total = len(self.voters()) + 1
        if (started, total) != (1, 2):
            _check_quorum(started, total)

    def check_promote(self) -> None:
        """Check that a learner can be promoted. The learner itself counts as started."""
        _check_quorum(_count_started(self.voters()) + 1, len(self.voters()) + 1)

    def check_remove(self, member_id: int) -> None:
        """Check that a member can be removed. Learners always can, and the last voter never."""
        member = self.members.get(member_id)
        if member is None or not member.is_learner:
            rest = [voter for voter in self.voters() if voter.id != member_id]
            _check_quorum(_count_started(rest), len(rest))

    def check(self, change: ConfChange) -> None:
        """Check that a committed change fits the current members. Every member comes to the same result.

        Raises:
            KVError: the change does not fit.
            ValueError: the change is malformed.
        """
        if change.node_id in self.removed:
            raise errors.MemberNotFoundError
        known = self.members.get(change.node_id)
        adds = change.type in (raft_pb2.ConfChangeAddNode, raft_pb2.ConfChangeAddLearnerNode)
        if adds and not _is_promotion(change):
            if known is not None:
                raise errors.MemberExistsError
            self._check_urls(_member_in(change))
            learners = len(self.members) - len(self.voters())
            if change.type == raft_pb2.ConfChangeAddLearnerNode and learners >= self.max_learners:
                raise errors.TooManyLearnersError
        elif known is None:
            raise errors.MemberNotFoundError
        elif adds and not known.is_learner:
            raise errors.NotLearnerError
        elif change.type == raft_pb2.ConfChangeUpdateNode:
            self._check_urls(_member_in(change))

    def apply(self, change: ConfChange) -> MemberInfo | None:
        """Apply a change that has passed :meth:`check`; returns the changed member, or None if it was removed."""
        match change.type:
            case raft_pb2.ConfChangeRemoveNode:
                self.members.pop(change.node_id, None)
                self.removed.add(change.node_id)
                return None
            case raft_pb2.ConfChangeUpdateNode:
                member = replace(self.members[change.node_id], peer_urls=_member_in(change).peer_urls)
            case _ if _is_promotion(change):
                member = replace(self.members[change.node_id], is_learner=False)
            case _:
                member = replace(_member_in(change), is_learner=change.type == raft_pb2.ConfChangeAddLearnerNode)
        self.members[member.id] = member
        return member

    def _check_urls(self, member: MemberInfo) -> None:
        taken = {url for other in self.members.values() if other.id != member.id for url in other.peer_urls}
        if taken & set(member.peer_urls):
            raise errors.PeerURLExistsError

    def set_attributes(self, member: int, name: str, client_urls: Iterable[str]) -> MemberInfo | None:
        """Record the name and client URLs that a member has published; returns None if there is no such member."""
        known = self.members.get(member)
        if known is None:
            return None
        self.members[member] = replace(known, name=name, client_urls=tuple(client_urls))
        return self.members[member]


def _count_started(members: Iterable[MemberInfo]) -> int:
    return sum(bool(member.name) for member in members)


def _check_quorum(started: int, voters: int) -> None:
    if started < voters // 2 + 1:
        raise errors.NotEnoughStartedError


def _member_in(change: ConfChange) -> MemberInfo:
    """Decode the member from a change's context; raises ValueError unless it is the one that the change names."""
    member = MemberInfo.from_json(change.context)
    if member.id != change.node_id:
        raise ValueError(f"configuration change for {change.node_id:x} describes member {member.id:x}")
    if not member.peer_urls:
        raise ValueError(f"configuration change for {change.node_id:x} names no peer URL")
    return member


def _is_promotion(change: ConfChange) -> bool:
    """Whether the change promotes a learner (etcd membership.ConfigChangeContext)."""
    try:
        return bool(json.loads(change.context).get("isPromote", False))
    except ValueError, AttributeError:
        return False


def members_json(members: Iterable[MemberInfo]) -> bytes:
    """The list of members that the peer port returns, with a newline at the end."""
    return b"[%b]\n" % b",".join(member.to_json() for member in members)


def promotion(member_id: int) -> bytes:
    """The ConfChange context for promoting a learner."""
    return json.dumps({"id": member_id, "peerURLs": None, "isPromote": True}, separators=(",", ":")).encode()


def bootstrap_changes(members: Iterable[MemberInfo]) -> list[bytes]:
    """The first entries of a new cluster's log: an encoded ConfChange for each member, by ascending id."""
    return [
        ConfChange(id=0, type=ConfChangeAddNode, node_id=member.id, context=member.to_json()).SerializeToString()
        for member in sorted(members, key=lambda member: member.id)
    ]
