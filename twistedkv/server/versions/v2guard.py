"""Keeps the v2 API away from members of etcd 3.6 and later, which crash on its log entries and keys.

Such a member crashes again at each restart, because the entry is in its own log by then. While one is in the cluster:

- v2 keys can be read, but not changed, and none expires;
- a leader sends it a snapshot without v2 keys in place of log entries that would crash it;
- a new one receives nothing until all v2 keys are deleted, so that adding it does not break the clients of the v2 API.
  The exception is a cluster that cannot commit without it, such as one member that is joined by a second.

A member's version is known as soon as it connects, before it is sent anything. etcd 3.6 still accepts the old entries
by which members of 3.5 publish their names and URLs; 3.7 does not. A leader converts them, so that members of 3.5 can
restart while one of 3.7 is in the cluster.

Source: etcd 3.6 ``server/etcdserver/server.go`` (applyEntryNormal), ``api/membership/storev2.go`` (IsMetaStoreOnly).
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from twisted.logger import Logger

from twistedkv.errors import MEMBER_WAITS, Code, RPCError
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.protocols.peer.interfaces import PeerTransport, PeerVersion
from twistedkv.raft.messages import Entry, EntryType, Message
from twistedkv.raft.node import RaftNode
from twistedkv.server.versions.reported import WITHOUT_KEYS, OtherVersions
from twistedkv.state.apply import Applier
from twistedkv.state.v2.auth import ROLES, USERS
from twistedkv.state.v2.requests import decode_entry, is_v2_entry, upgrade_entry
from twistedkv.state.v2.tree import KEYS, V2Store

WITHOUT_OLD_FORM: Final = PeerVersion(3, 7)

_WAITS: Final = (
    "it gets no data before all v2 keys and v2 users are deleted; copy the keys with `tkv v2 export`, and "
    "then run `tkv v2 delete`"
)
_JOINS: Final = (
    "it does not get the v2 keys, and a member that it sends a snapshot loses them; copy them with `tkv v2 export`"
)

_log = Logger()


@dataclass(eq=False)
class V2Guard:
    """Decides whether v2 requests are allowed, and which entries and snapshots each member can receive.

    Args:
        has_api: whether clients of this member can use the v2 API. If not, no new member waits for them.
    """

    node: RaftNode
    applier: Applier
    peers: PeerTransport
    others: OtherVersions
    has_api: bool

    def __post_init__(self) -> None:
        # The warnings that were logged: the member id, and whether the member had to wait.
        self._warned: set[tuple[int, bool]] = set()

    def refusal(self) -> RPCError | None:
        """The error for changes of v2 keys; ``None`` if they are allowed now."""
        members, versions, leader = self.applier.membership.members, self.others.known(), self.node.leader
        for peer_id, version in versions.items():
            if version >= WITHOUT_KEYS and (members[peer_id].name or peer_id == leader):
                return _refusal(
                    f"member {peer_id:x} runs etcd {version[0]}.{version[1]}, which has no v2 API; "
                    "`tkv v2 export` copies them to v3 keys"
                )
        if leader and leader != self.node.config.id and leader not in versions:
            # The leader may have joined while this member was away, and would write the entry to its log.
            return _refusal("this member does not know the version of the leader yet; try again")
        if not self._has_quorum():
            # Only a member that has not started yet could commit the entry, and that may be of a later version.
            return _refusal("the members that were added have to start first, or be removed")
        return None

    def screen(self, proposal: Message) -> bool:
        """Convert or remove forwarded entries that would crash a member. Returns whether any entries are left."""
        if self._has_to_wait(proposal.sender):
            return False  # Otherwise the new member would publish itself and count as started.
        if any(map(_is_old, proposal.entries)):
            entries = [_upgraded(entry) if _is_old(entry) else entry for entry in proposal.entries]
            refusal = self.refusal()
            if refusal is not None and any(map(_is_old, entries)):
                _log.warn("dropped a proposal from {peer:x}: {error}", peer=proposal.sender, error=refusal)
                entries = [entry for entry in entries if not _is_old(entry)]
            proposal.entries = entries
        return bool(proposal.entries)

    def has_v2(self, member_id: int) -> bool:
        """Whether the given member is connected and has the v2 API."""
        version = self.peers.version(member_id)
        return version is not None and version < WITHOUT_KEYS

    def can_take(self, member_id: int, entries: Sequence[Entry]) -> bool:
        """Whether the given member can be sent these entries. An unknown version is treated as the latest.

        etcd 3.6 accepts the attributes of members in the old form, but would crash at them after an upgrade to 3.7. So
        it gets a snapshot instead, as soon as they are applied.
        """
        if self.has_v2(member_id):
            return True
        old = list(filter(_is_old, entries))
        if not old:
            return True
        return old[0].index > self.applier.applied_index and not any(_unknown_to(self.peers.version(member_id), old))

    def can_take_snapshot(self, member_id: int) -> bool:
        """Whether the given member can receive a snapshot of the current state."""
        version = self.peers.version(member_id)
        if version is None:
            return False  # The member is still connecting.
        if version < WITHOUT_KEYS:
            return True
        raft_log, applied, last = self.node.log, self.applier.applied_index, self.node.log.last_index
        if applied < last and any(_unknown_to(version, raft_log.slice(applied + 1, last))):
            return False  # The member would receive these entries after the snapshot.
        waits = self._has_to_wait(member_id)
        if _has_data(self.applier.v2) and (member_id, waits) not in self._warned:
            self._warned.add((member_id, waits))
            _log.error(
                "member {member:x} runs etcd {version[0]}.{version[1]}, which has no v2 API: {what}",
                member=member_id,
                version=version,
                what=_WAITS if waits else _JOINS,
            )
        return not waits

    def waiting_text(self) -> str:
        """Name a new member that receives nothing until the v2 keys are deleted; empty if there is none."""
        waiting = next(filter(self._has_to_wait, self.applier.membership.members), None)
        version = None if waiting is None else self.peers.version(waiting)
        return f"{MEMBER_WAITS}: {waiting:x} runs etcd {version[0]}.{version[1]}" if version else ""

    def _has_to_wait(self, member_id: int) -> bool:
        """Whether a new member must receive nothing until the v2 keys are deleted.

        Only true while they can be deleted; otherwise it would wait forever.
        """
        version = self.peers.version(member_id)
        if version is None or version < WITHOUT_KEYS or not self.has_api:
            return False
        member = self.applier.membership.members.get(member_id)
        is_new = member is not None and not member.name
        return is_new and _has_data(self.applier.v2) and self.refusal() is None

    def _has_quorum(self) -> bool:
        """Whether the voters that have started can commit without the others."""
        members, voters = self.applier.membership.members, self.node.configuration.all_voters
        started = sum(voter in members and bool(members[voter].name) for voter in voters)
        return started > len(voters) // 2


def _refusal(why: str) -> RPCError:
    return RPCError(Code.FAILED_PRECONDITION, f"etcdserver: keys of the v2 API cannot be changed: {why}")


def _has_data(store: V2Store) -> bool:
    """Whether clients have stored anything: keys, users or roles."""
    # Once there was a user, the directories remain, and the setting whether authentication is enabled.
    return any((top := store.node(path)) is not None and bool(top.children) for path in (KEYS, USERS, ROLES))


def _is_old(entry: Entry) -> bool:
    return entry.type is EntryType.NORMAL and is_v2_entry(entry.data)


def _upgraded(entry: Entry) -> Entry:
    """The entry in a form that every version of etcd can apply, or unchanged if it is for v2 keys."""
    try:
        return entry._replace(data=upgrade_entry(entry.data))
    except ValueError:
        return entry


def _is_for_keys(entry: Entry) -> bool:
    """Whether an entry in the old form changes v2 keys, not members or the cluster version."""
    try:
        return isinstance(decode_entry(entry.data), Request)
    except ValueError:
        return True


def _unknown_to(version: PeerVersion | None, entries: Iterable[Entry]) -> Iterator[bool]:
    """For each entry in the old form, whether it would crash a member of this version."""
    takes_members = version is not None and version < WITHOUT_OLD_FORM
    return (not takes_members or _is_for_keys(entry) for entry in entries if _is_old(entry))
