"""Logs of membership changes, for tests of ``--force-new-cluster``."""

from collections.abc import Iterable

from twistedkv.errors import KVError
from twistedkv.pb import raft_pb2
from twistedkv.pb.raft_pb2 import ConfChange
from twistedkv.raft import confchange
from twistedkv.raft.messages import Entry, EntryType
from twistedkv.state.cluster.members import MemberInfo, Membership, promotion


def urls(member: int) -> tuple[str, ...]:
    return (f"https://10.0.0.{member}:2380",)


def add(member: int, *, learner: bool = False) -> ConfChange:
    kind = raft_pb2.ConfChangeAddLearnerNode if learner else raft_pb2.ConfChangeAddNode
    return ConfChange(type=kind, node_id=member, context=MemberInfo(member, urls(member), is_learner=learner).to_json())


def remove(member: int) -> ConfChange:
    return ConfChange(type=raft_pb2.ConfChangeRemoveNode, node_id=member)


def promote(member: int) -> ConfChange:
    return ConfChange(type=raft_pb2.ConfChangeAddNode, node_id=member, context=promotion(member))


def move(member: int, host: int) -> ConfChange:
    context = MemberInfo(member, (f"https://10.0.1.{host}:2380",)).to_json()
    return ConfChange(type=raft_pb2.ConfChangeUpdateNode, node_id=member, context=context)


def log(*items: ConfChange | bytes, first: int = 1, term: int = 2) -> list[Entry]:
    """A log of membership changes and other entries."""
    return [
        Entry(term, index, item, EntryType.NORMAL)
        if isinstance(item, bytes)
        else Entry(term, index, item.SerializeToString(), EntryType.CONF_CHANGE)
        for index, item in enumerate(items, first)
    ]


class Replay:
    """The members and Raft's configuration after the entries are applied, as on a real member."""

    def __init__(self, membership: Membership | None = None) -> None:
        self.members = (membership or Membership()).copy()
        self.configuration = confchange.Configuration.of(self.members.conf_state())
        self.data: list[bytes] = []

    def apply(self, entries: Iterable[Entry]) -> Replay:
        for entry in entries:
            if entry.type is EntryType.NORMAL:
                self.data.append(entry.data)
                continue
            change = confchange.decode(entry)
            assert isinstance(change, ConfChange)
            try:
                self.members.check(change)
            except KVError, ValueError:
                change.node_id = 0
            else:
                self.members.apply(change)
            self.configuration = self.configuration.changed(confchange.as_v2(change))
        return self


THREE = (add(1), add(2), add(3))
