"""Trees of the v2 store for tests, with a cluster's members or with random content."""

from random import Random

from twistedkv.state.cluster.members import Membership
from twistedkv.state.v2.clusternodes import create_nodes
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.events import PERMANENT, NodeView, V2Event
from twistedkv.state.v2.history import V2History
from twistedkv.state.v2.nodes import V2Node
from twistedkv.state.v2.text import encode
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub

START_NS = 1_700_000_000_000_000_000
# Few names, so that they repeat. Includes non-ASCII, characters escaped in JSON, hidden names, and invalid UTF-8.
NAMES = ("a", "b", "c", "dir", "_h", 'q"<&>\\', "ä\u2028", "\U0001f600", "\udcff\udc80", "\x01\n", "n" * 700)
VALUES = ("", "v", "ä<>&\"'\\/", "\u2028\x7f\x00\t\x08", "\udcfe", "value " * 300, "\U0001f600")
ENDS = (PERMANENT, PERMANENT, START_NS, START_NS + 1, START_NS + 1_500_000_000, START_NS + 10**18, 5, -5)


def new_store() -> tuple[V2Store, V2History]:
    """An empty store."""
    hub = V2Hub()
    return V2Store(hub), hub.history


def text_of(membership: Membership, version: str) -> bytes:
    """The JSON of a store that contains only the cluster's members and version."""
    directory, _ = new_store()
    create_nodes(directory, membership, version)
    return encode(directory)


def change_tree(directory: V2Store, dice: Random) -> None:
    """Make one random request, which may fail."""
    path = "/1/" + "/".join(dice.choice(NAMES) for _ in range(dice.randint(1, 4)))
    value, end = dice.choice(VALUES), dice.choice(ENDS)
    refresh = dice.random() < 0.2
    try:
        match dice.randrange(9):
            case 0 | 1 | 2:
                directory.set(path, False, value, end, refresh=refresh)
            case 3:
                directory.set(path, True, "", end)
            case 4:
                directory.create(path, dice.random() < 0.3, value, end, unique=dice.random() < 0.5)
            case 5:
                directory.update(path, value, end, refresh=refresh)
            case 6:
                directory.delete(path, dice.random() < 0.5, dice.random() < 0.5)
            case 7:
                directory.compare_and_swap(path, "", directory.index, value, end, refresh=refresh)
            case _ if dice.random() < 0.3:
                directory.expire(START_NS + dice.choice((0, 10**10)))
            case _:
                directory.compare_and_delete(path, value, 0)
    except V2Error:
        return


def content(directory: V2Store) -> list[tuple[str, str | None, int, int, int]]:
    """The content of a tree for comparisons: paths, values, indexes and expiry times."""
    return [(node.path, _value(node), node.created, node.modified, node.expires_ns) for node in directory.nodes()]


def told(history: V2History) -> list[tuple[str, NodeView, NodeView | None, int, bool]]:
    """The events of a history for comparisons."""
    return [_told(event) for event in history.events]


def _value(node: V2Node) -> str | None:
    return node.value if node.children is None else None


def _told(event: V2Event) -> tuple[str, NodeView, NodeView | None, int, bool]:
    return event.action, event.node, event.previous, event.etcd_index, event.refresh
