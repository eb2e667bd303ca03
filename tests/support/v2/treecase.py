"""A base class for tests of the v2 store's tree. It records events, and checks that failed requests change nothing."""

from collections.abc import Callable
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.state.v2.errors import V2Code, V2Error
from twistedkv.state.v2.events import NodeView, V2Event
from twistedkv.state.v2.tree import V2Store

NOON_NS = 1_600_000_000 * 10**9
SECOND_NS = 10**9


class RecordingHub:
    """Records events, one line each."""

    def __init__(self) -> None:
        self.told: list[str] = []

    def notify(self, event: V2Event) -> None:
        kind = "add" if event.refresh else "notify"  # watchers are not notified of a refresh
        self.told.append(f"{kind} {event.action} {event.node.key} {event.index}")

    def removed(self, event: V2Event, path: str) -> None:
        self.told.append(f"removed {path} {event.index}")


def copied(tree: V2Store) -> V2Store:
    """A new tree, loaded with the nodes of this one."""
    copy = V2Store(RecordingHub())
    for node in tree.nodes():
        value = None if node.children is not None else node.value
        copy.load(node.path, value, node.created, node.modified, node.expires_ns)
    copy.index = tree.index
    return copy


class DirectoryCase(SynchronousTestCase):
    """Tests of one tree, with the events that it reports."""

    def setUp(self) -> None:
        self.sink = RecordingHub()
        self.tree = V2Store(self.sink)

    def dump(self, tree: V2Store | None = None) -> list[tuple[object, ...]]:
        tree = tree or self.tree
        return [
            (node.path, None if node.children is not None else node.value, node.created, node.modified, node.expires_ns)
            for node in tree.nodes()
        ]

    def paths(self) -> list[str]:
        return [node.path for node in self.tree.nodes()]

    def assert_refused(
        self, code: V2Code, cause: str, request: Callable[..., object], *arguments: Any, **options: Any
    ) -> None:
        """Check that the request fails with this error and the current index, changes nothing and reports no event."""
        before = (self.tree.index, self.dump(), set(self.tree.changed), self.tree.first_end_ns, list(self.sink.told))
        error = self.assertRaises(V2Error, request, *arguments, **options)
        self.assertEqual((error.code, error.cause, error.index), (code, cause, self.tree.index))
        after = (self.tree.index, self.dump(), self.tree.changed, self.tree.first_end_ns, self.sink.told)
        self.assertEqual(after, before)

    def value(self, path: str) -> str | None:
        return self.tree.get(path).node.value

    def keys(self, path: str, recursive: bool = False) -> list[str]:
        """The keys of a sorted listing; each directory is followed by its content."""

        def flat(nodes: tuple[NodeView, ...]) -> list[str]:
            return [key for node in nodes for key in (node.key, *flat(node.nodes))]

        return flat(self.tree.get(path, recursive, True).node.nodes)
