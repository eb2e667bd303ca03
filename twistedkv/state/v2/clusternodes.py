"""The cluster's own nodes in the v2 store: members, removed members and the cluster version.

Up to 3.5, etcd stores its members both in the v2 store and in the database. Below ``/0`` are, with ids in hex:

- ``members/<id>/raftAttributes``: peer URLs, and whether it is a learner
- ``members/<id>/attributes``: name and client URLs, once the member has started
- ``removed_members/<id>``
- ``version``

Every change of these nodes increases the store's index, which clients see as ``X-Etcd-Index``. So the functions here
change them in the same steps as etcd. If a node is missing, because a member that did not write all of them has sent
the store, the next change creates it.

The nodes are read only from another member's snapshot (:func:`read_cluster`).

Sources: etcd ``server/etcdserver/api/membership/{store,cluster,storev2}.go``.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from twistedkv.gocompat.jsontext import quoted
from twistedkv.state.cluster.members import MemberInfo, Membership
from twistedkv.state.v2.nodes import V2Node
from twistedkv.state.v2.tree import V2Store

_MEMBERS: Final = "/0/members"
_REMOVED: Final = "/0/removed_members"
_VERSION: Final = "/0/version"
_RAFT: Final = "raftAttributes"
_ATTRIBUTES: Final = "attributes"


class StoredCluster(NamedTuple):
    """The members, removed members and cluster version, as read from the v2 store."""

    membership: Membership
    cluster_version: str  # This is empty until the cluster has decided on a version.


def add_member(store: V2Store, member: MemberInfo) -> None:
    """Record a new member, which has not started yet."""
    path = f"{_MEMBERS}/{member.id:x}/{_RAFT}"
    if store.node(path) is None:
        store.create(path, False, _raft_attributes(member))
    else:
        store.set(path, False, _raft_attributes(member))


def update_member(store: V2Store, member: MemberInfo) -> None:
    """Record a member's new peer URLs, or its promotion."""
    path = f"{_MEMBERS}/{member.id:x}/{_RAFT}"
    if store.node(path) is None:
        store.set(path, False, _raft_attributes(member))
    else:
        store.update(path, _raft_attributes(member))


def remove_member(store: V2Store, member_id: int) -> None:
    """Record that a member was removed."""
    path = f"{_MEMBERS}/{member_id:x}"
    if store.node(path) is not None:
        store.delete(path, is_dir=True, recursive=True)
    path = f"{_REMOVED}/{member_id:x}"
    if store.node(path) is None:
        store.create(path, False, "")


def set_attributes(store: V2Store, member: MemberInfo) -> None:
    """Record the name and client URLs that a started member has published."""
    fields = []
    if member.name:
        fields.append(f'"name":{quoted(member.name)}')
    if member.client_urls:
        fields.append(f'"clientURLs":{_strings(member.client_urls)}')
    store.set(f"{_MEMBERS}/{member.id:x}/{_ATTRIBUTES}", False, f"{{{','.join(fields)}}}")


def set_version(store: V2Store, version: str) -> None:
    """Record the cluster version."""
    store.set(_VERSION, False, version)


def create_nodes(store: V2Store, membership: Membership, version: str) -> None:
    """Create all nodes in a new store, for a cluster whose earlier v2 store is unknown.

    The index becomes lower than that of a store that has seen every change, but is the same on every member.
    """
    for member in membership.listed():
        add_member(store, member)
        if member.name or member.client_urls:
            set_attributes(store, member)
    for member_id in sorted(membership.removed):
        remove_member(store, member_id)
    if version:
        set_version(store, version)


def read_cluster(store: V2Store) -> StoredCluster:
    """Read the nodes. If they are malformed, this raises ValueError with a message of one line."""
    members = {}
    for name, node in _children(store.node(_MEMBERS)).items():
        member_id = _parse_id(name)
        members[member_id] = _read_member(member_id, node)
    removed = map(_parse_id, _children(store.node(_REMOVED)))
    version = store.node(_VERSION)
    return StoredCluster(Membership(members, removed), "" if version is None else _value(version))


def _raft_attributes(member: MemberInfo) -> str:
    learner = ',"isLearner":true' if member.is_learner else ""
    return f'{{"peerURLs":{_strings(member.peer_urls)}{learner}}}'


def _strings(texts: Iterable[str]) -> str:
    return f"[{','.join(map(quoted, texts))}]"


def _children(node: V2Node | None) -> Mapping[str, V2Node]:
    if node is None:
        return {}
    if node.children is None:
        raise ValueError(f"{node.path[:200]!r} is not a directory")
    return node.children


def _value(node: V2Node) -> str:
    if node.children is not None:
        raise ValueError(f"{node.path[:200]!r} is not a file")
    return node.value


def _read_member(member_id: int, node: V2Node) -> MemberInfo:
    children = _children(node)
    if _RAFT not in children:
        raise ValueError(f"member {member_id:x} has no {_RAFT}")
    fields: dict[str, object] = {}
    for name in (_RAFT, _ATTRIBUTES) if _ATTRIBUTES in children else (_RAFT,):
        try:
            attributes = json.loads(_value(children[name]))
        except (ValueError, RecursionError) as error:
            raise ValueError(f"the {name} of member {member_id:x} are not JSON: {error}") from error
        if not isinstance(attributes, dict):
            raise ValueError(f"the {name} of member {member_id:x} are not an object")
        fields |= attributes
    return MemberInfo.from_fields(member_id, fields)


def _parse_id(text: str) -> int:
    try:
        member_id = int(text, 16)
    except ValueError:
        member_id = -1
    if not 0 < member_id < 1 << 64:
        raise ValueError(f"{text[:200]!r} is not a member id")
    return member_id
