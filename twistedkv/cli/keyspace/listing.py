"""``ls`` and ``tree``: the key space by levels."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import click

from twistedkv.cli.arguments import revision_option, separator_option
from twistedkv.cli.command import Command, current_settings
from twistedkv.cli.connections.target import CommandTarget
from twistedkv.cli.encoding import key_bytes, readable
from twistedkv.cli.keyspace.scan import RangeScan, count_keys
from twistedkv.cli.output import show
from twistedkv.cli.session import run_connected
from twistedkv.cli.terminal import progress, show_table, styled
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import PermissionDeniedError, UserNotFoundError
from twistedkv.gocompat.sizes import size_text
from twistedkv.pb.keys import FROM_KEY, prefix_end, prefix_range
from twistedkv.text.plurals import counted

# By default, sizes are shown for up to this many keys. With more keys, reading all values would take long.
_MAX_SIZED: Final = 10_000
_sizes_option: Final = click.option(
    "--sizes/--no-sizes",
    default=None,
    help=f"Read all values to get their sizes. [default: up to {_MAX_SIZED} keys]",
)


@dataclass(slots=True)
class TreeNode:
    """A node of the key tree: the keys that start with one name."""

    keys: int = 0
    size: int | None = None  # The bytes of keys and values; None if the values were not read.
    parts: dict[bytes, TreeNode] = field(default_factory=dict)  # The nodes of the next level, in the order of the keys.

    def add(self, keys: int, size: int | None) -> None:
        self.keys += keys
        if size is not None:
            self.size = (self.size or 0) + size

    def path(self, parts: Iterable[bytes]) -> Iterator[TreeNode]:
        """This node and the nodes that ``parts`` lead to, which are created if necessary."""
        node = self
        yield node
        for part in parts:
            node = node.parts.setdefault(part, TreeNode())
            yield node


class _Login(NamedTuple):
    channel: Channel
    user: str


def split_key(key: bytes, separator: bytes, depth: int) -> list[bytes]:
    """The first ``depth`` parts of a key, each ending with the separator. Leading separators belong to the first."""
    parts: list[bytes] = []
    start = 0
    while len(parts) < depth and start < len(key):
        named = start
        while key.startswith(separator, named):
            named += len(separator)
        end = key.find(separator, named)
        end = len(key) if end < 0 else end + len(separator)
        parts.append(key[start:end])
        start = end
    return parts


async def read_tree(
    channel: Channel, prefix: bytes, separator: bytes, depth: int, revision: int = 0, sizes: bool | None = None
) -> TreeNode:
    """Count the keys that start with ``prefix``, down to ``depth`` levels below it.

    Without sizes, the server counts the keys below the last level, so large branches take no longer than small ones.
    If the user may read only some of the keys, those are counted.

    Args:
        sizes: whether to read all values to get their sizes; None to do so unless there are many keys.
    """

    async def read(ranges: Sequence[tuple[bytes, bytes]]) -> TreeNode:
        root, at, has_sizes = TreeNode(), revision, sizes
        if has_sizes is None:
            has_sizes = sum([await count_keys(channel, start, end, at) for start, end in ranges]) <= _MAX_SIZED
        for start, end in ranges:
            # A permitted prefix is shown even if it has no keys.
            if start > (prefix or FROM_KEY) and end == prefix_end(start):
                for node in root.path(split_key(start[len(prefix) :], separator, depth)):
                    node.add(0, 0 if has_sizes else None)
            scan = RangeScan.between(channel, start, end, at, keys_only=not has_sizes)
            await add_keys(root, scan, end, has_sizes)
            at = scan.revision
        return root

    async def add_keys(root: TreeNode, scan: RangeReader, end: bytes, has_sizes: bool) -> None:
        before = root.keys
        with progress("Reading", "keys") as report:
            async for page in scan.pages():
                for pair in page:
                    parts = split_key(pair.key[len(prefix) :], separator, depth)
                    for node in root.path(parts):
                        node.add(1, len(pair.key) + len(pair.value) if has_sizes else None)
                last = prefix + b"".join(parts)
                if not has_sizes and not scan.is_done and len(last) < len(pair.key):
                    rest = pair.key + b"\0", _earlier(prefix_end(last), end)
                    missing = await count_keys(channel, *rest, scan.revision)
                    for node in root.path(parts):
                        node.add(missing, None)
                    scan.skip_past(last)
                report(root.keys - before, scan.count)

    try:
        return await read([prefix_range(prefix)])
    except PermissionDeniedError:
        readable = await _readable_parts(channel, prefix)
        if not readable:
            raise
    root = await read(readable)
    click.echo("Only the keys that this user may read are shown.", err=True)
    return root


async def _readable_parts(channel: Channel, prefix: bytes) -> list[tuple[bytes, bytes]]:
    """The ranges below ``prefix`` that the user may read, in order; none if the user's roles cannot be read."""
    from twistedkv.cli.admin.whoami import user_of  # slow to import, and seldom needed
    from twistedkv.console.permissions import readable_ranges

    try:
        readable = await readable_ranges(_Login(channel, await user_of(channel, CommandTarget.of(current_settings()))))
    except PermissionDeniedError, UserNotFoundError:
        return []
    first, last = prefix_range(prefix)
    parts = [(max(start, first), _earlier(end or start + b"\0", last)) for start, end in readable]
    return [(start, end) for start, end in parts if end == FROM_KEY or start < end]


def _earlier(*range_ends: bytes) -> bytes:
    return min((end for end in range_ends if end != FROM_KEY), default=FROM_KEY)


@click.command(cls=Command)
@click.argument("prefix", default="")
@revision_option
@separator_option
@_sizes_option
def ls(prefix: str, revision: int, separator: str, sizes: bool | None) -> None:
    """List one level of keys, with counts and sizes.

    \b
    Examples:
      tkv ls
      tkv ls /registry
      tkv ls user: --separator=:
    """
    _, root = _read_directory(prefix, separator, 1, revision, sizes)
    titles = ("NAME", "KEYS", "SIZE") if root.size is not None else ("NAME", "KEYS")
    rows = [
        (readable(name), f"{node.keys:,}", *(() if node.size is None else (size_text(node.size),)))
        for name, node in root.parts.items()
    ]
    show_table(titles, rows, [_node_value(name, node) for name, node in root.parts.items()], numbers=(1, 2))


@click.command(cls=Command)
@click.argument("prefix", default="")
@revision_option
@separator_option
@_sizes_option
@click.option("--depth", type=click.IntRange(min=1), default=3, show_default=True, help="Number of levels.")
def tree(prefix: str, revision: int, separator: str, sizes: bool | None, depth: int) -> None:
    """Show keys as a tree, with counts and sizes.

    \b
    Examples:
      tkv tree
      tkv tree /registry --depth=2
    """
    directory, root = _read_directory(prefix, separator, depth, revision, sizes)
    lines = _tree_lines(readable(directory) or "all keys", root, separator)
    show(None, lines, _node_value(directory, root))


def _read_directory(
    prefix: str, separator: str, depth: int, revision: int, sizes: bool | None
) -> tuple[bytes, TreeNode]:
    """Count the keys below ``prefix``, which gets a separator at its end if it has none."""
    directory = key_bytes(prefix if not prefix or prefix.endswith(separator) else prefix + separator)
    return directory, run_connected(
        lambda channel: read_tree(channel, directory, key_bytes(separator), depth, revision, sizes)
    )


def _node_value(name: bytes, node: TreeNode) -> dict[str, object]:
    below = [_node_value(name, part) for name, part in node.parts.items()]
    value: dict[str, object] = {"name": name.decode("utf-8", "backslashreplace"), "keys": node.keys}
    if node.size is not None:
        value["size"] = node.size
    return {**value, "below": below} if below else value


def _tree_lines(name: str, root: TreeNode, separator: str) -> Iterator[str]:
    def lines(node: TreeNode, indent: str) -> Iterator[str]:
        for at, (name, part) in enumerate(node.parts.items(), 1):
            is_last = at == len(node.parts)
            is_branch = part.keys > 1 or name.endswith(key_bytes(separator))
            yield f"{indent}{'└── ' if is_last else '├── '}{_label(readable(name), part, is_branch)}"
            yield from lines(part, indent + ("    " if is_last else "│   "))

    yield _label(name, root, is_branch=True)
    yield from lines(root, "")


def _label(name: str, node: TreeNode, is_branch: bool) -> str:
    facts = [counted(node.keys, "key")] if is_branch else []
    if node.size is not None:
        facts.append(size_text(node.size))
    shown = styled(name, fg="blue", bold=True) if is_branch else name
    return f"{shown}  {styled(', '.join(facts), dim=True)}" if facts else shown
