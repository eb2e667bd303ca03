"""Events of the v2 store: actions and snapshots of nodes.

Source: etcd ``server/etcdserver/api/v2store/{event,node_extern,stats}.go``.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

PERMANENT: Final = 0  # The value of expires_ns for nodes that do not expire.


class V2Action(StrEnum):
    """What a request did; the values are those of the API."""

    GET = "get"
    CREATE = "create"
    SET = "set"
    UPDATE = "update"
    DELETE = "delete"
    COMPARE_AND_SWAP = "compareAndSwap"
    COMPARE_AND_DELETE = "compareAndDelete"
    EXPIRE = "expire"


class NodeView(NamedTuple):
    """A copy of a node at the time of an event."""

    key: str
    value: str | None  # The value is None for directories and removed files.
    is_dir: bool
    expires_ns: int
    nodes: tuple[NodeView, ...]  # The children, if this is a listing.
    modified: int
    created: int


@dataclass(slots=True, eq=False)
class V2Event:
    """A change in the v2 store, or the result of a read."""

    action: V2Action
    node: NodeView  # The node after the change.
    previous: NodeView | None  # The node before the change; None if it did not exist.
    etcd_index: int  # The store's index at the time of the event.
    refresh: bool = False  # Only the TTL was changed; watchers are not notified.
    # When the event was first sent to a client. All clients get the TTLs that remained at that time.
    shown_ns: int | None = None

    @property
    def index(self) -> int:
        """The index of the change."""
        return self.node.modified

    @property
    def is_created(self) -> bool:
        """Whether the event created the node."""
        return self.action is V2Action.CREATE or (self.action is V2Action.SET and self.previous is None)


class V2Counters:
    """Number of requests of each kind since this member started."""

    def __init__(self) -> None:
        # The kinds are in etcd's order.
        kinds = ("gets", "sets", "delete", "update", "create", "compareAndSwap", "compareAndDelete")
        self.counts = {f"{kind}{result}": 0 for kind in kinds for result in ("Success", "Fail")} | {"expireCount": 0}
        self.recursive_gets_succeeded = 0  # These reads are included in getsSuccess.
        self.recursive_gets_failed = 0  # These reads are included in getsFail.
