"""The tree of the v2 API: directories and files, optionally with a TTL.

Every change increases the index by one. The tree depends only on the requests, so members with the same log have the
same tree. That includes expiry: a request gives the time at which a node expires, and the node is removed when a later
request reports that time as passed (:meth:`V2Store.expire`). There is no clock here; the API computes remaining TTLs.

Paths are absolute and have no trailing slash. Clients' keys are below ``/1``, the cluster's own nodes below ``/0``.
etcd's keys and values are bytes; here they are strings, with surrogates for invalid UTF-8 (PEP 383).

There is no recursion, because a path may have thousands of segments.

Sources: etcd ``server/etcdserver/api/v2store/{store,node}.go``. Differences from 3.5: a directory's TTL can be changed,
as up to 3.4; and every refused request counts as a failure, while etcd counts some as successes.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import wraps
from itertools import accumulate, islice, takewhile
from operator import attrgetter
from typing import Concatenate, Final

from sortedcontainers import SortedList

from twistedkv.scheduling.slices import SLICE, SliceSize, Steps, at_once, sort_in_slices
from twistedkv.state.v2.errors import V2Code, V2Error
from twistedkv.state.v2.events import PERMANENT, NodeView, V2Action, V2Counters, V2Event
from twistedkv.state.v2.nodes import EXPIRY_BYTES, V2Listing, V2Node, nested, text_bytes
from twistedkv.state.v2.watch import V2Hub

CLUSTER: Final = "/0"  # The cluster's own nodes, such as its members.
KEYS: Final = "/1"  # The clients' keys.
MAX_DEPTH: Final = 128  # The most segments in a client's new key.
# The maximum length of the paths of all directories above a new key together. Each directory holds its whole path.
MAX_PARENTS_BYTES: Final = 128 << 10
SHORT_PATH: Final = 2 * MAX_DEPTH  # A path with at most this many characters is within both limits.
_READ_ONLY: Final = frozenset(("/", CLUSTER, KEYS))
type _Change[**P] = Callable[Concatenate[V2Store, P], V2Event]
# A new node that would expire before this time, 2000-01-01, is permanent.
_EARLIEST_NS: Final = 946_684_800_000_000_000


def _counted[**P](kind: str) -> Callable[[_Change[P]], _Change[P]]:
    """Count the changes that a method makes, and those that it refuses with a V2Error."""

    def decorate(change: _Change[P]) -> _Change[P]:
        @wraps(change)
        def counted(self: V2Store, /, *args: P.args, **kwargs: P.kwargs) -> V2Event:
            try:
                event = change(self, *args, **kwargs)
            except V2Error:
                self.counters.counts[f"{kind}Fail"] += 1
                raise
            self.counters.counts[f"{kind}Success"] += 1
            return event

        return counted

    return decorate


class V2Store:
    """The v2 tree, and all operations on it. An operation that is refused raises V2Error and changes nothing.

    Args:
        hub: receives an event for every change, in order.
    """

    def __init__(self, hub: V2Hub) -> None:
        self.hub = hub
        self.index = 0  # The index of the last change.
        self.counters = V2Counters()
        self.memory_bytes = 0  # The memory of the nodes below the root. The history has its own size.
        # The paths of the nodes that were changed or removed since the last write to the database.
        self.changed: set[str] = set()
        # Whether an entry is being applied in slices. The database must not get any part of it yet.
        self.is_changing = False
        self.removed_prefix = ""  # The path, with a slash, of a removed node whose clean-up has not ended.
        self._nodes: dict[str, V2Node] = {}  # All nodes, by path.
        self._listings: set[V2Listing] = set()  # The listings that are being read.
        self._expiries: SortedList[tuple[int, str]] = SortedList()  # The expiry and the path of each node that expires.
        root = self._nodes["/"] = V2Node("/", "", {}, 0, 0, PERMANENT)
        for path in (CLUSTER, KEYS):
            self._attach(V2Node(path, "", {}, 0, 0, PERMANENT), root)

    @property
    def root(self) -> V2Node:
        """The node ``/``."""
        return self._nodes["/"]

    @property
    def first_end_ns(self) -> int | None:
        """When the next node expires, since 1970; None if no node does."""
        return self._expiries[0][0] if self._expiries else None

    def node(self, path: str) -> V2Node | None:
        """The node at ``path``, or None. Do not modify it."""
        if self.removed_prefix and f"{path}/".startswith(self.removed_prefix):
            return None
        return self._nodes.get(path)

    def nodes(self) -> Iterator[V2Node]:
        """All nodes, parents first and children sorted by name. Do not change the tree while iterating."""
        levels = [iter((self.root,))]
        while levels:
            node = next(levels[-1], None)
            if node is None:
                levels.pop()
                continue
            yield node
            if node.children:  # One long sort on the storage thread would keep the interpreter lock from the reactor.
                levels.append(at_once(sort_in_slices(node.children.values(), SLICE.items, attrgetter("path"))))

    def load(self, path: str, value: str | None, created: int, modified: int, expires_ns: int) -> None:
        """Add a node from the database or a snapshot, parents before children. ``/``, ``/0`` and ``/1`` always exist.

        Args:
            value: None for a directory.

        Raises:
            ValueError: the node already exists, its parent does not, or the path is invalid.
        """
        node = self._nodes.get(path)
        if node is not None and path in _READ_ONLY and value is None:
            node.created, node.modified = created, modified
            return
        parent = self._nodes.get(path[: path.rfind("/")] or "/")
        if node is not None or path != _clean(path) or parent is None or parent.children is None:
            raise ValueError(f"the node {path[:200]!r} has no parent, has an invalid path, or already exists")
        children: dict[str, V2Node] | None = {} if value is None else None
        self._attach(V2Node(path, value or "", children, created, modified, expires_ns), parent)

    def restore(self, other: V2Store) -> None:
        """Take over the content of ``other``, but keep hub and counters. ``other`` gets the old nodes, to discard."""
        if self.removed_prefix:  # The clean-up was interrupted.
            self.hub.removed_where(lambda path: path in self._nodes and self.node(path) is None)
        self.index = other.index
        self.changed = other.changed
        self.is_changing, self.removed_prefix = False, ""
        self.memory_bytes, other.memory_bytes = other.memory_bytes, self.memory_bytes
        self._nodes, other._nodes = other._nodes, self._nodes
        self._expiries, other._expiries = other._expiries, self._expiries
        self._listings, other._listings = other._listings, self._listings

    def discard(self, size: SliceSize) -> Steps[None]:
        """Free the nodes in slices; dropping a large store would free them all at once. Do not use it afterwards."""
        for count, _ in enumerate(self._dismantle(self.root), 1):
            if not count % size.items:
                yield

    def get(self, path: str, recursive: bool = False, sort: bool = False, hidden: bool = False) -> V2Event:
        """Read a node; a directory with its children, or with all nodes below it if ``recursive``.

        This lists a directory at once. If it may be large, use :meth:`find` and :meth:`open_listing`.

        Args:
            hidden: also list hidden nodes.
        """
        node = self.find(path, recursive)
        view = node.view()
        if node.children:
            slices = V2Listing(node, set()).slices(recursive, sort, hidden, SLICE)
            view = nested(child for found in slices for child in found or ())
        return V2Event(V2Action.GET, view, None, self.index)

    def find(self, path: str, recursive: bool) -> V2Node:
        """The node that a read asks for; counts the read. Do not modify the node."""
        counters = self.counters
        try:
            node = (None if self.removed_prefix else self._nodes.get(path)) or self._find(_clean(path))
        except V2Error:
            counters.counts["getsFail"] += 1
            counters.recursive_gets_failed += recursive
            raise
        counters.counts["getsSuccess"] += 1
        counters.recursive_gets_succeeded += recursive
        return node

    def check_new_key(self, path: str, *, unique: bool = False) -> None:
        """Raise V2Error if a write would create a key that is too deep. See :meth:`create` for ``unique``.

        Call this before proposing. Log entries are never refused for this, because other members may accept them.
        """
        if len(path) <= SHORT_PATH or (not unique and self.node(_clean(path)) is not None):
            return
        parents = _clean(path).encode("utf-8", "surrogateescape").split(b"/")[2 : None if unique else -1]
        if len(parents) >= MAX_DEPTH:
            raise V2Error(V2Code.INVALID_FIELD, f"a key can have at most {MAX_DEPTH} segments")
        if sum(accumulate(len(name) + 1 for name in parents)) > MAX_PARENTS_BYTES:
            cause = f"the paths of a key's directories can have at most {MAX_PARENTS_BYTES} bytes together"
            raise V2Error(V2Code.INVALID_FIELD, cause)

    def open_listing(self, top: V2Node) -> V2Listing:
        """A listing that shows ``top`` as it is now, whatever changes until it is closed."""
        return V2Listing(top, self._listings)

    def set(
        self, path: str, is_dir: bool, value: str, expires_ns: int = PERMANENT, *, refresh: bool = False
    ) -> V2Event:
        """Create a node or replace a file. Missing parent directories are created."""
        try:
            path = self._writable(path)
            if refresh:
                value = self._find(path).value
            event = self._make(V2Action.SET, path, is_dir, value, expires_ns, refresh)
        except V2Error:
            self.counters.counts["setsFail"] += 1
            raise
        # This is counted here, because _counted costs 2 % of the time of a request.
        self.counters.counts["setsSuccess"] += 1
        return event

    @_counted("create")
    def create(
        self, path: str, is_dir: bool, value: str, expires_ns: int = PERMANENT, *, unique: bool = False
    ) -> V2Event:
        """Create a node that does not exist yet. Missing parent directories are created.

        Args:
            unique: create it inside the directory ``path``, with the index of this change as its name.
        """
        if unique:
            path = f"{path}/{self.index + 1:020d}"
        return self._make(V2Action.CREATE, self._writable(path), is_dir, value, expires_ns)

    @_counted("update")
    def update(self, path: str, value: str, expires_ns: int = PERMANENT, *, refresh: bool = False) -> V2Event:
        """Change a file's value and expiry, or a directory's expiry."""
        path = self._writable(path)
        node = self._find(path)
        if node.children is not None and value:
            raise V2Error(V2Code.NOT_FILE, path, self.index)
        return self._write(V2Action.UPDATE, node, value, expires_ns, refresh)

    @_counted("compareAndSwap")
    def compare_and_swap(
        self, path: str, before: str, index: int, value: str, expires_ns: int = PERMANENT, *, refresh: bool = False
    ) -> V2Event:
        """Change a file if it has the value ``before`` (unless empty) and the modified index ``index`` (unless 0)."""
        node = self._compared(self._writable(path), before, index)
        return self._write(V2Action.COMPARE_AND_SWAP, node, value, expires_ns, refresh)

    @_counted("delete")
    def delete(self, path: str, is_dir: bool = False, recursive: bool = False) -> V2Event:
        """Remove a file, an empty directory if ``is_dir``, or a directory with its content if ``recursive``."""
        path = self._writable(path)
        node = self._find(path)
        if node.children is not None:
            if not is_dir and not recursive:
                raise V2Error(V2Code.NOT_FILE, path, self.index)
            if node.children and not recursive:
                raise V2Error(V2Code.DIR_NOT_EMPTY, path, self.index)
        return self._remove(V2Action.DELETE, node)

    @_counted("compareAndDelete")
    def compare_and_delete(self, path: str, before: str, index: int) -> V2Event:
        """Remove a file; the conditions are those of :meth:`compare_and_swap`."""
        return self._remove(V2Action.COMPARE_AND_DELETE, self._compared(_clean(path), before, index))

    def expire(self, until_ns: int) -> int:
        """Remove the nodes that expire at or before ``until_ns``, earliest first; returns how many."""
        expired = 0
        while self._expiries and self._expiries[0][0] <= until_ns:
            self._remove(V2Action.EXPIRE, self._nodes[self._expiries[0][1]])
            expired += 1
        self.counters.counts["expireCount"] += expired
        return expired

    # --- removing very many nodes, which are not added to ``changed``; see twistedkv.state.v2.large ---------

    def deletes_more_than(self, limit: int, path: str) -> bool:
        """Whether a recursive delete of ``path`` would remove more than ``limit`` nodes."""
        node = self._nodes.get(_clean(path))
        return node is not None and node.path not in _READ_ONLY and _are_more_than(limit, [node])

    def expires_more_than(self, limit: int, until_ns: int) -> bool:
        """Whether :meth:`expire` may remove more than ``limit`` nodes."""
        due = takewhile(lambda expiry: expiry[0] <= until_ns, self._expiries)
        return _are_more_than(limit, (self._nodes[path] for _, path in due))

    def limit_expiry(self, limit: int, until_ns: int) -> int:
        """Limit an expiry: return ``until_ns``, or the earlier time by which ``limit`` nodes expire."""
        last = next(islice(self._expiries, limit - 1, None), None)
        return until_ns if last is None else min(until_ns, last[0])

    def delete_one_by_one(self, path: str) -> tuple[V2Event, Iterator[str]]:
        """Remove an existing directory with its content. It is gone for readers when this returns.

        Returns:
            The event, and an iterator that cleans up one node for each path that it yields. Change nothing else until
            it is exhausted.
        """
        self.counters.counts["deleteSuccess"] += 1
        return self._remove_one_by_one(V2Action.DELETE, self._nodes[_clean(path)])

    def expire_one_by_one(self, until_ns: int) -> Iterator[str]:
        """Like :meth:`expire`; yields the path of each removed node. Change nothing else until it is exhausted."""
        while self._expiries and self._expiries[0][0] <= until_ns:
            self.counters.counts["expireCount"] += 1
            yield from self._remove_one_by_one(V2Action.EXPIRE, self._nodes[self._expiries[0][1]])[1]

    def _remove_one_by_one(self, action: V2Action, node: V2Node) -> tuple[V2Event, Iterator[str]]:
        def clean_up() -> Iterator[str]:
            hub = self.hub
            for path in self._dismantle(node):
                if hub.count:
                    hub.removed(event, path)
                yield path
            self.removed_prefix = ""

        event = self._unlink(action, node)
        self.removed_prefix = f"{node.path}/"
        # Notify now, because a watcher that starts meanwhile looks for the event in the history.
        self.hub.notify(event)
        return event, clean_up()

    # --- shared by the operations ---------------------------------------------------------------------------

    def _writable(self, path: str) -> str:
        if path not in self._nodes:
            path = _clean(path)
        if path in _READ_ONLY:
            raise V2Error(V2Code.ROOT_READ_ONLY, "/", self.index)
        return path

    def _find(self, path: str) -> V2Node:
        """The node at ``path``. If there is none, the error names the first missing node, or a file in its place."""
        node = self.node(path)
        if node is not None:
            return node
        above, start = self.root, 1
        while above.children is not None:
            end = path.find("/", start)
            end = len(path) if end < 0 else end
            below = above.children.get(path[start:end])
            if below is None:
                raise V2Error(V2Code.KEY_NOT_FOUND, path[:end], self.index)
            above, start = below, end + 1
        raise V2Error(V2Code.NOT_DIR, above.path, self.index)

    def _compared(self, path: str, value: str, index: int) -> V2Node:
        node = self._find(path)
        if node.children is not None:
            raise V2Error(V2Code.NOT_FILE, path, self.index)
        compared = ((value, node.value), (index, node.modified))
        causes = [f"[{wanted} != {actual}]" for wanted, actual in compared if wanted and wanted != actual]
        if causes:
            raise V2Error(V2Code.TEST_FAILED, " ".join(causes), self.index)
        return node

    def _make(
        self, action: V2Action, path: str, is_dir: bool, value: str, expires_ns: int, refresh: bool = False
    ) -> V2Event:
        if expires_ns < _EARLIEST_NS:
            expires_ns = PERMANENT
        node = self._nodes.get(path)
        previous = None
        if node is None:
            parent = self._directory_for(path)
            node = V2Node(path, "", None, 0, 0, PERMANENT)
            self._attach(node, parent)
        elif action is V2Action.CREATE:
            raise V2Error(V2Code.NODE_EXISTS, path, self.index)
        elif node.children is not None:
            raise V2Error(V2Code.NOT_FILE, path, self.index)
        else:
            previous = node.view()
            if self._listings:
                V2Listing.preserve(self._listings, node)
        self.index += 1
        if is_dir:
            self.memory_bytes -= node.memory_bytes
            node.value, node.children = "", {}
            self.memory_bytes += node.memory_bytes
        else:
            self.memory_bytes += text_bytes(value) - text_bytes(node.value)
            node.value = value
        node.created = node.modified = self.index
        self._set_expiry(node, expires_ns)
        self.changed.add(path)
        event = V2Event(action, node.view(), previous, self.index, refresh)
        self.hub.notify(event)
        return event

    def _directory_for(self, path: str) -> V2Node:
        """The parent directory of ``path``; created if missing, with all its parents."""
        missing: list[str] = []
        end = path.rfind("/")
        while end > 0 and path[:end] not in self._nodes:
            missing.append(path[:end])
            end = path.rfind("/", 0, end)
        parent = self._nodes[path[:end] or "/"]
        if parent.children is None:
            raise V2Error(V2Code.NOT_DIR, parent.path, self.index)
        for above in reversed(missing):
            directory = V2Node(above, "", {}, self.index + 1, self.index + 1, PERMANENT)
            self._attach(directory, parent)
            self.changed.add(above)
            parent = directory
        return parent

    def _write(self, action: V2Action, node: V2Node, value: str, expires_ns: int, refresh: bool) -> V2Event:
        previous = node.view()
        if self._listings:
            V2Listing.preserve(self._listings, node)
        self.index += 1
        if node.children is None:
            if not refresh:
                self.memory_bytes += text_bytes(value) - text_bytes(node.value)
                node.value = value
            node.modified = self.index
        self._set_expiry(node, expires_ns)
        self.changed.add(node.path)
        view = node.view()
        if node.children is not None:
            # Only the event has the new index; the directory itself keeps its index.
            view = view._replace(modified=self.index)
        event = V2Event(action, view, previous, self.index, refresh)
        self.hub.notify(event)
        return event

    def _remove(self, action: V2Action, node: V2Node) -> V2Event:
        event = self._unlink(action, node)
        for path in self._dismantle(node):
            self.changed.add(path)
            self.hub.removed(event, path)
        self.hub.notify(event)
        return event

    def _unlink(self, action: V2Action, node: V2Node) -> V2Event:
        self.index += 1
        slash = node.path.rfind("/")
        parent = self._nodes[node.path[:slash] or "/"]
        assert parent.children is not None
        if self._listings:
            V2Listing.preserve(self._listings, parent)
        del parent.children[node.path[slash + 1 :]]
        if not parent.children:
            parent.children.clear()  # This frees its table.
        gone = NodeView(node.path, None, node.children is not None, PERMANENT, (), self.index, node.created)
        return V2Event(action, gone, node.view(), self.index)

    def _dismantle(self, top: V2Node) -> Iterator[str]:
        """Forget ``top`` and the nodes below it, children before their directory; yields the path of each."""
        above = [top]  # The directories that are being emptied.
        while above:
            children = above[-1].children
            if children:
                if self._listings:
                    V2Listing.preserve(self._listings, above[-1])
                _, node = children.popitem()
                if node.children:
                    above.append(node)
                    continue
            else:
                node = above.pop()
            del self._nodes[node.path]
            self.memory_bytes -= node.memory_bytes
            if node.expires_ns:
                self._expiries.remove((node.expires_ns, node.path))
            yield node.path

    def _attach(self, node: V2Node, parent: V2Node) -> None:
        assert parent.children is not None
        if self._listings:
            V2Listing.preserve(self._listings, parent)
        parent.children[node.path[node.path.rfind("/") + 1 :]] = node
        self._nodes[node.path] = node
        self.memory_bytes += node.memory_bytes
        if node.expires_ns:
            self._expiries.add((node.expires_ns, node.path))

    def _set_expiry(self, node: V2Node, expires_ns: int) -> None:
        if node.expires_ns != expires_ns:
            if node.expires_ns:
                self._expiries.remove((node.expires_ns, node.path))
            self.memory_bytes += EXPIRY_BYTES * (bool(expires_ns) - bool(node.expires_ns))
            node.expires_ns = expires_ns
            if expires_ns:
                self._expiries.add((expires_ns, node.path))


def _clean(path: str) -> str:
    """The absolute path without empty, ``.`` and ``..`` segments, like Go's ``path.Join("/", path)``."""
    if path.startswith("/") and "//" not in path and "/." not in path and (path == "/" or not path.endswith("/")):
        return path
    kept: list[str] = []
    for name in path.split("/"):
        if name == "..":
            del kept[-1:]  # The root's parent is the root.
        elif name not in ("", "."):
            kept.append(name)
    return "/" + "/".join(kept)


def _are_more_than(limit: int, tops: Iterable[V2Node]) -> bool:
    """Whether ``tops`` and the nodes below them are more than ``limit``; looks at no more than that."""
    stack = list(islice(tops, limit + 1))
    count = len(stack)
    while stack and count <= limit:
        if children := stack.pop().children:
            count += len(children)
            stack += islice(children.values(), limit)
    return count > limit
