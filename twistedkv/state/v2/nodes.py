"""The nodes of the v2 store's tree, and listings, which show a directory as it was at one index.

A listing is read in slices while writes go on. It copies nothing at its start: the store shows it each node that is
about to change, and the listing keeps the old state of those that it may still need.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from sys import getsizeof
from typing import Final, NamedTuple

from twistedkv.scheduling.slices import SliceSize, drained, sort_in_slices
from twistedkv.state.v2.events import NodeView

_TINY: Final = 32  # A directory that needs no more than this fraction of a slice is listed at once.
_NODE_BYTES: Final = 80  # The size of a listed node, without its path and value.
_STORED_BYTES: Final = 370  # The memory of a node in the tree, without the text of its path, name and value.
_DIRECTORY_BYTES: Final = 100  # The additional memory of a directory.
EXPIRY_BYTES: Final = 130  # The additional memory of a node that expires.


@dataclass(slots=True, eq=False)
class V2Node:
    """A file (``children`` is None) or a directory (``value`` is empty)."""

    path: str
    value: str
    children: dict[str, V2Node] | None  # The children by name, which is the last segment of the path.
    created: int
    modified: int
    expires_ns: int  # The expiry in Unix time, or PERMANENT.

    @property
    def is_hidden(self) -> bool:
        """Whether listings omit it, because its name starts with an underscore."""
        return self.path.startswith("_", self.path.rfind("/") + 1)

    @property
    def memory_bytes(self) -> int:
        """The memory of this node in the tree, without the nodes below it."""
        size_bytes = _STORED_BYTES + text_bytes(self.path) + text_bytes(self.path[self.path.rfind("/") + 1 :])
        size_bytes += text_bytes(self.value) if self.children is None else _DIRECTORY_BYTES
        return size_bytes + EXPIRY_BYTES if self.expires_ns else size_bytes

    def view(self) -> NodeView:
        """A copy without the children."""
        is_dir = self.children is not None
        value = None if is_dir else self.value
        # Twice as fast as calling NodeView.
        return tuple.__new__(NodeView, (self.path, value, is_dir, self.expires_ns, (), self.modified, self.created))

    def list_if_tiny(self, sort: bool, hidden: bool, size: SliceSize) -> list[tuple[int, NodeView]] | None:
        """List this directory like :meth:`V2Listing.slices` if it has only a few short files; otherwise return None."""
        children = (self.children or {}).values()
        if len(children) > size.items // _TINY:
            return None
        found = [(0, self.view())]
        for node in sorted(children, key=_path_bytes) if sort else children:
            if node.children or len(node.value) > size.bytes // _TINY:
                return None
            if hidden or not node.is_hidden:
                found.append((1, node.view()))
        return found

    def listing_bytes(self, recursive: bool, size: SliceSize) -> int:
        """Estimate the size of a listing from a sample of one slice of its nodes.

        The estimate is too low if the other nodes have much more content.
        """
        sample = [self]
        known = 1  # This counts this node and the children of the directories in the sample.
        sample_bytes = 0
        for node in sample:  # The sample grows during the loop.
            sample_bytes += _NODE_BYTES + len(node.path) + len(node.value)
            if node.children and (recursive or node is self):
                known += len(node.children)
                sample += islice(node.children.values(), size.items - len(sample))
        return sample_bytes * known // len(sample)


class _Preserved(NamedTuple):
    """A node as it was before its first change."""

    view: NodeView
    children: tuple[V2Node, ...]


class V2Listing:
    """A directory and its content at the time when this object was created.

    Args:
        listings: the open listings, which the store passes to :meth:`preserve`. This listing is among them until it is
            closed.
    """

    def __init__(self, top: V2Node, listings: set[V2Listing]) -> None:
        self._top = top
        self._listings = listings
        # The value is None for a directory that is already listed.
        self._preserved: dict[V2Node, _Preserved | None] = {}
        listings.add(self)

    def close(self) -> None:
        """Stop preserving nodes."""
        self._listings.remove(self)

    @staticmethod
    def preserve(listings: Iterable[V2Listing], node: V2Node) -> None:
        """Let ``listings`` keep the state of a node, before it or its set of children changes."""
        before = None  # The listings share this copy, so that a large directory is copied once.
        for listing in listings:
            if node not in listing._preserved and node.path.startswith(listing._top.path):
                before = before or _Preserved(node.view(), tuple((node.children or {}).values()))
                listing._preserved[node] = before

    def slices(
        self, recursive: bool, sort: bool, hidden: bool, size: SliceSize
    ) -> Iterator[list[tuple[int, NodeView]] | None]:
        """The nodes with their depths, from the directory (0) on; each directory is followed by its content.

        Yields once for each slice of work: the nodes that it has found, or None while it sorts.

        Args:
            recursive: also list the content of subdirectories.
            hidden: also list hidden nodes.
        """
        found: list[tuple[int, NodeView]] = []
        items = size_bytes = 0
        levels = [iter((self._top,))]
        while levels:
            node = next(levels[-1], None)
            if node is None:
                levels.pop()
                continue
            if items >= size.items or size_bytes >= size.bytes:
                yield found
                found, items, size_bytes = [], 0, 0
            items += 1
            depth = len(levels) - 1
            if depth and not hidden and node.is_hidden:
                continue
            before = self._preserved.get(node)
            view = node.view() if before is None else before.view
            found.append((depth, view))
            size_bytes += len(view.key) + len(view.value or "")
            if view.is_dir and (recursive or not depth):
                children = list((node.children or {}).values() if before is None else before.children)
                self._preserved[node] = before = None
                items += len(children)
                below = drained(children)  # Deleted nodes are freed one by one.
                if sort:
                    below = yield from sort_in_slices(below, size.items, _path_bytes)
                levels.append(below)
        yield found


def nested(listed: Iterable[tuple[int, NodeView]]) -> NodeView:
    """The directory of a listing, with each node in the ``nodes`` of its parent."""
    by_depth: dict[int, list[NodeView]] = {}  # Each list has the last child first.
    for depth, view in reversed(list(listed)):
        children = by_depth.pop(depth + 1, None)
        by_depth.setdefault(depth, []).append(view._replace(nodes=tuple(reversed(children))) if children else view)
    return by_depth[0][0]


def text_bytes(text: str) -> int:
    """The memory for the characters of a string, which take 1, 2 or 4 bytes each."""
    if text.isascii():
        return len(text)
    # Encoding JSON makes such a string keep its UTF-8, too. A copy is measured, so that the result stays the same.
    return getsizeof(text + " ") - getsizeof(" ") + len(text.encode("utf-8", "replace"))


def _path_bytes(node: V2Node) -> bytes:
    return node.path.encode("utf-8", "surrogateescape")
