"""etcd's file format, a bbolt database: written sequentially, and read. No I/O.

A file is a sequence of pages. A page starts with its number (8 bytes), flags (2), the number of elements (2) and the
number of additional pages it spans (4), little-endian. Pages 0 and 1 are meta pages, page 2 is the free list, which is
empty here. The other pages are nodes of B+trees: one tree per bucket, and one with the names of the buckets. An element
of a leaf has flags, the distance from the element to its key, and the lengths of key and value (4 bytes each); one of a
branch has the distance to and length of the first key below it (4 bytes each), and its page (8).

:class:`BoltWriter` takes keys in ascending order and builds each tree from the leaves up, with only one node per level
in memory. Source: bbolt ``page.go``, ``db.go`` (meta), ``bucket.go``, ``node.go``.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator
from itertools import accumulate, chain, repeat
from operator import add, lt
from struct import Struct, pack
from typing import Final, NamedTuple, Protocol

from twistedkv.storage.mvcc.encoding import interleaved

PAGE_BYTES: Final = 4096
# A leaf spans several pages, as bbolt's do for large values. Compared with one page, that takes a third less time to
# write, half as long to read, and less padding. bbolt splits such a leaf when it first changes it.
LEAF_BYTES: Final = 8 * PAGE_BYTES
HEAD_BYTES: Final = 3 * PAGE_BYTES  # The two meta pages and the free list, which are written last.

_HEADER: Final = Struct("<QHHI")  # page number, flags, elements, additional pages
_LEAF_ELEMENT: Final = Struct("<IIII")  # flags, distance to the key, length of the key, of the value
_BRANCH_ELEMENT: Final = Struct("<IIQ")  # distance to the key, length of the key, page
_ELEMENT_BYTES: Final = 16  # The size of both kinds of element.
_META: Final = Struct(
    "<IIIIQQQQQ"
)  # magic, version, page size, flags, root, its sequence, free list, pages, transaction
_CHECKSUM: Final = Struct("<Q")
_BUCKET: Final = Struct("<QQ")  # root page, sequence

_BRANCH, _LEAF, _META_PAGE, _FREE_LIST = 1, 2, 4, 16
_IS_BUCKET: Final = 1  # A flag of leaf elements.
_MAGIC: Final = 0xED0CDAED
_VERSION: Final = 2
_FREE_LIST_PAGE: Final = 2
_MAX_DEPTH: Final = 64  # A deeper tree must have a cycle.

Leaf = tuple[list[bytes], list[bytes]]  # The keys of a page, and their values.


class BoltError(ValueError):
    """The data is not a bbolt database, or is corrupt."""


class BoltWriter:
    """Writes a bbolt database, one bucket after another, with ascending keys in each.

    Args:
        write: appends to the file. The first call writes zeros, to be overwritten by the result of :meth:`finish`.
    """

    def __init__(self, write: Callable[[bytes], object]) -> None:
        self._pages = _Pages(write)
        self._buckets: dict[bytes, int] = {}  # The root page of each bucket, by name.
        self._name: bytes | None = None
        self._tree = _Tree(self._pages)
        write(bytes(HEAD_BYTES))

    def begin(self, name: bytes) -> None:
        """Start the bucket ``name`` and complete the previous one.

        Raises:
            ValueError: the bucket already exists, or the name is empty.
        """
        if not name or name in self._buckets or name == self._name:
            raise ValueError(f"bucket name {name!r} is empty or already used")
        self._end_bucket()
        self._name = name
        self._tree = _Tree(self._pages)

    def extend(self, keys: list[bytes], values: list[bytes]) -> None:
        """Add pairs to the bucket.

        Raises:
            ValueError: there is no bucket, or a key is empty or not greater than the previous one.
        """
        if self._name is None:
            raise ValueError("extend() called before begin()")
        self._tree.extend(keys, values)

    def finish(self) -> bytes:
        """Complete the database. Returns the first ``HEAD_BYTES`` of the file."""
        self._end_bucket()
        names, tree = sorted(self._buckets), _Tree(self._pages, _IS_BUCKET)
        tree.extend(names, [_BUCKET.pack(self._buckets[name], 0) for name in names])
        root = tree.close()
        free_list = _HEADER.pack(_FREE_LIST_PAGE, _FREE_LIST, 0, 0)
        parts = [_meta_page(number, root, self._pages.next) for number in (0, 1)]
        return b"".join(part.ljust(PAGE_BYTES, b"\0") for part in (*parts, free_list))

    def _end_bucket(self) -> None:
        if self._name is not None:
            self._buckets[self._name] = self._tree.close()
            self._name = None


class _Pages:
    """Appends pages and numbers them."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        self.next = HEAD_BYTES // PAGE_BYTES
        self._write = write

    def append(self, flags: int, count: int, size: int, parts: list[bytes]) -> int:
        """Write one node, whose ``parts`` have ``size`` bytes, padded to whole pages. Returns its page number."""
        number = self.next
        pages = -(-(_HEADER.size + size) // PAGE_BYTES)
        padding = bytes(pages * PAGE_BYTES - _HEADER.size - size)
        self._write(b"".join([_HEADER.pack(number, flags, count, pages - 1), *parts, padding]))
        self.next += pages
        return number


class _Tree:
    """A B+tree that grows at its right edge.

    Args:
        flags: the flags of all elements of the leaves.
    """

    def __init__(self, pages: _Pages, flags: int = 0) -> None:
        self._pages = pages
        self._flags = flags
        self._keys: list[bytes] = []  # The keys of the last leaf, which is not written yet.
        self._values: list[bytes] = []
        self._branches: list[_Branch] = []  # The last branch of each level, lowest first. These are not written yet.

    def extend(self, keys: list[bytes], values: list[bytes]) -> None:
        """Append pairs, and write the leaves that are full."""
        if not ascend(self._keys[-1] if self._keys else b"", keys):
            raise ValueError("a key is empty, or not greater than the previous one")
        self._write_leaves(self._keys + keys, self._values + values, is_last=False)

    def close(self) -> int:
        """Write all open nodes. Returns the root page; the root of an empty tree is an empty leaf."""
        if not self._keys:
            return self._pages.append(_LEAF, 0, 0, [])
        self._write_leaves(self._keys, self._values, is_last=True)
        level = 0
        while level + 1 < len(self._branches) or len(self._branches[level].children) > 1:
            self._write_branch(level)  # This may create the level above.
            level += 1
        return self._branches[level].children[0][1]

    def _write_leaves(self, keys: list[bytes], values: list[bytes], is_last: bool) -> None:
        """Divide pairs into leaves and write them. Unless ``is_last``, the last leaf stays open."""
        key_bytes, value_bytes = list(map(len, keys)), list(map(len, values))
        sizes = list(map(add, key_bytes, value_bytes))
        # The offset of each pair, if all were in one leaf.
        starts = [0, *accumulate(map(add, sizes, repeat(_ELEMENT_BYTES)))]
        # How much the distance to the key grows from each element to the next.
        steps = list(map(add, sizes, repeat(-_ELEMENT_BYTES)))
        parts = interleaved(keys, values)
        first = 0
        while first < len(keys):
            end = max(bisect_right(starts, starts[first] + LEAF_BYTES - _HEADER.size, first) - 1, first + 1)
            if end == len(keys) and not is_last:
                break
            count = end - first
            fields = [self._flags] * (4 * count)
            fields[1::4] = accumulate(steps[first : end - 1], initial=count * _ELEMENT_BYTES)
            fields[2::4], fields[3::4] = key_bytes[first:end], value_bytes[first:end]
            leaf = [pack(f"<{4 * count}I", *fields), *parts[2 * first : 2 * end]]
            self._add_child(0, keys[first], self._pages.append(_LEAF, count, starts[end] - starts[first], leaf))
            first = end
        self._keys, self._values = keys[first:], values[first:]

    def _add_child(self, level: int, key: bytes, page: int) -> None:
        if level == len(self._branches):
            self._branches.append(_Branch())
        branch, size = self._branches[level], _ELEMENT_BYTES + len(key)
        # A level of branches with one child each would never end.
        if branch.bytes + size > PAGE_BYTES - _HEADER.size and len(branch.children) > 1:
            self._write_branch(level)
        branch.children.append((key, page))
        branch.bytes += size

    def _write_branch(self, level: int) -> None:
        """Write the open branch of a level, and add it to the level above."""
        branch = self._branches[level]
        children, size, branch.children, branch.bytes = branch.children, branch.bytes, [], 0
        distance = len(children) * _ELEMENT_BYTES
        parts = []
        for key, page in children:
            parts.append(_BRANCH_ELEMENT.pack(distance, len(key), page))
            distance += len(key) - _ELEMENT_BYTES
        parts += [key for key, _ in children]
        self._add_child(level + 1, children[0][0], self._pages.append(_BRANCH, len(children), size, parts))


class _Branch:
    """An open branch of a tree."""

    def __init__(self) -> None:
        self.children: list[tuple[bytes, int]] = []  # The first key and the page of each child.
        self.bytes = 0  # The size of the elements and keys.


def ascend(before: bytes, keys: list[bytes]) -> bool:
    """Whether each key is greater than the previous one, and the first one greater than ``before``."""
    return all(map(lt, chain((before,), keys), keys))


def _meta_page(number: int, root: int, pages: int) -> bytes:
    # Readers use the meta page with the higher transaction number, or the other one if it is corrupt.
    meta = _META.pack(_MAGIC, _VERSION, PAGE_BYTES, 0, root, 0, _FREE_LIST_PAGE, pages, 1 - number)
    return _HEADER.pack(number, _META_PAGE, 0, 0) + meta + _CHECKSUM.pack(_fnv1a(meta))


def _fnv1a(data: bytes) -> int:
    """64-bit FNV-1a (Fowler, Noll, Vo; draft-eastlake-fnv)."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & 0xFFFF_FFFF_FFFF_FFFF
    return value


class ByteSource(Protocol):
    """The content of a bbolt database: ``bytes``, or a file with the same interface."""

    def __len__(self) -> int: ...

    def __getitem__(self, key: slice, /) -> bytes: ...


class _Page(NamedTuple):
    flags: int
    elements: int
    start: int  # The offset of the page's elements in the file.
    end: int


class BoltReader:
    """Reads a bbolt database, also one written by etcd.

    Args:
        data: the whole file.

    Raises:
        BoltError: both meta pages are corrupt, or the file is incomplete.
    """

    def __init__(self, data: ByteSource) -> None:
        self._data = data
        metas = sorted(filter(None, (self._meta(size * number) for size, number in _META_PLACES)))
        if not metas:
            raise BoltError("no valid meta page")
        _, self._page_bytes, root, pages = metas[-1]
        self.size_bytes = pages * self._page_bytes  # The size of the database. The file may be longer.
        if len(data) < self.size_bytes:
            raise BoltError(f"the file ends after {len(data)} of {self.size_bytes} bytes")
        self._buckets: dict[bytes, bytes] = {}
        for names, values in self._leaves(self._page(root), 0, _IS_BUCKET):
            self._buckets.update(zip(names, values, strict=True))

    @property
    def buckets(self) -> list[bytes]:
        """Return the names of all buckets, ascending."""
        return list(self._buckets)

    def items(self, name: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs of :meth:`leaves` one by one."""
        return chain.from_iterable(zip(*leaf, strict=True) for leaf in self.leaves(name))

    def leaves(self, name: bytes) -> Iterator[Leaf]:
        """Yield the pairs of one bucket in ascending order, a page at a time, except nested buckets.

        Raises:
            KeyError: the bucket does not exist.
            BoltError: a page is corrupt.
        """
        value = self._buckets[name]
        root, _ = _unpack(_BUCKET, value, 0)
        if root:
            page, data = self._page(root), self._data
        else:  # A small bucket is stored inline, as a page in the value.
            data = value
            _, flags, elements, _ = _unpack(_HEADER, value, _BUCKET.size)
            page = _Page(flags, elements, _BUCKET.size + _HEADER.size, len(value))
        return self._leaves(page, 0, 0, data)

    def _meta(self, offset: int) -> tuple[int, int, int, int] | None:
        """Transaction, page size, root page and number of pages in the meta page at ``offset``; None if corrupt."""
        raw = self._data[offset + _HEADER.size : offset + _HEADER.size + _META.size + _CHECKSUM.size]
        if len(raw) < _META.size + _CHECKSUM.size:
            return None
        magic, version, page_bytes, _, root, _, _, pages, transaction = _META.unpack_from(raw)
        (checksum,) = _CHECKSUM.unpack_from(raw, _META.size)
        if (magic, version, checksum) != (_MAGIC, _VERSION, _fnv1a(raw[: _META.size])) or page_bytes < _HEADER.size:
            return None
        return transaction, page_bytes, root, pages

    def _page(self, number: int) -> _Page:
        offset = number * self._page_bytes
        head = self._data[offset : offset + _HEADER.size]
        own, flags, elements, further = _unpack(_HEADER, head, 0)
        if own != number:
            raise BoltError(f"page {number} is labelled as page {own}")
        end = offset + (further + 1) * self._page_bytes
        if end > len(self._data):
            raise BoltError(f"page {number} extends beyond the end of the file")
        return _Page(flags, elements, offset + _HEADER.size, end)

    def _leaves(self, page: _Page, depth: int, kind: int, data: ByteSource | None = None) -> Iterator[Leaf]:
        """Yield the leaves below ``page`` in order: their buckets if ``kind`` is ``_IS_BUCKET``, else their pairs."""
        if depth > _MAX_DEPTH:
            raise BoltError("a tree has a cycle")
        if not page.elements:
            return
        content = (self._data if data is None else data)[page.start : page.end]
        if page.elements * _ELEMENT_BYTES > len(content):
            raise BoltError("an element extends beyond its page")
        elements = content[: page.elements * _ELEMENT_BYTES]
        if page.flags & _LEAF:
            yield _read_leaf(elements, content, kind)
        elif page.flags & _BRANCH:
            for _, _, child in _BRANCH_ELEMENT.iter_unpack(elements):
                yield from self._leaves(self._page(child), depth + 1, kind)
        else:
            raise BoltError(f"a tree contains a page with flags {page.flags:#x}")


def _read_leaf(elements: bytes, content: bytes, kind: int) -> Leaf:
    keys, values = [], []
    at, room = 0, len(content)
    size = room
    for flags, distance, key_bytes, value_bytes in _LEAF_ELEMENT.iter_unpack(elements):
        start = at + distance
        middle = start + key_bytes
        end = middle + value_bytes
        room -= end - start  # Elements that overlap could otherwise fill the memory.
        if end > size or room < 0:
            raise BoltError("an element extends beyond its page")
        if flags & _IS_BUCKET == kind:
            keys.append(content[start:middle])
            values.append(content[middle:end])
        at += _ELEMENT_BYTES
    return keys, values


# The second meta page is at an offset of one page, but the page size is unknown if the first one is corrupt.
_META_PLACES: Final = ((0, 0), *((1 << bits, 1) for bits in range(9, 17)))


def _unpack(form: Struct, data: bytes, at: int) -> tuple[int, ...]:
    if at + form.size > len(data):
        raise BoltError("the file ends within a page")
    return form.unpack_from(data, at)
