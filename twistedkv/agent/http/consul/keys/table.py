"""Stored keys in memory, and the entries that Consul's clients see in them."""

from base64 import b64encode
from collections.abc import Iterable, Iterator
from itertools import islice, takewhile
from typing import Final, NamedTuple

from sortedcontainers import SortedDict

from twistedkv.keyspace.consulkeys import ATTRIBUTES, LOCKS, KeyAttributes
from twistedkv.pb.keys import prefix_end
from twistedkv.pb.kv_pb2 import KeyValue

MAX_SCANNED_KEYS: Final = 256  # Comparing this many keys with the cluster's takes about a millisecond of CPU time.


class KeyOrPrefix(NamedTuple):
    """One key, or all keys with a prefix."""

    key: bytes
    is_prefix: bool

    @property
    def range_end(self) -> bytes:
        return prefix_end(self.key) if self.is_prefix else b""

    def below(self, prefix: bytes) -> KeyOrPrefix:
        """The same names with a prefix before them."""
        return KeyOrPrefix(prefix + self.key, self.is_prefix)


class StoredKey(NamedTuple):
    """A key of the store. Unlike a :class:`KeyValue`, it does not keep the whole response in memory."""

    value: bytes
    create_revision: int
    mod_revision: int
    lease: int

    @classmethod
    def of(cls, pair: KeyValue) -> StoredKey:
        return cls(pair.value, pair.create_revision, pair.mod_revision, pair.lease)


class KeyEntry(NamedTuple):
    """A key as Consul describes it."""

    value: bytes
    create_revision: int
    mod_revision: int
    flags: int
    lock_index: int
    session: str

    def fields(self, key: bytes) -> dict[str, object]:
        """Consul's JSON for the key."""
        return {
            "LockIndex": self.lock_index,
            "Key": key.decode(errors="replace"),
            "Flags": self.flags,
            "Value": b64encode(self.value).decode() or None,
            **({"Session": self.session} if self.session else {}),
            "CreateIndex": self.create_revision,
            "ModifyIndex": self.mod_revision,
        }


class KeyTable:
    """Some keys of the store, together with those that hold their attributes and locks.

    Attributes:
        stored: all of them, by their names in the store.
    """

    def __init__(self, stored: Iterable[tuple[bytes, StoredKey]] = ()) -> None:
        self.stored: SortedDict[bytes, StoredKey] = SortedDict(stored)

    def names(self, selection: KeyOrPrefix) -> Iterator[bytes]:
        """The names of the selected stored keys in order."""
        names = self.stored.irange(selection.key, None if selection.is_prefix else selection.key)
        return takewhile(lambda name: name.startswith(selection.key), names)

    def is_large(self, selection: KeyOrPrefix) -> bool:
        """Whether so many keys are selected that a request should not visit each of them."""
        return any(islice(self.names(selection), MAX_SCANNED_KEYS, None))

    def folded_names(self, prefix: bytes, separator: bytes, start: int) -> Iterator[bytes]:
        """The names with a prefix, each cut after the first separator from ``start`` on. Skips the rest of a folder."""
        names = self.stored.irange(prefix)
        while (name := next(names, None)) and name.startswith(prefix):
            position = name.find(separator, start) if separator else -1
            if position >= 0:
                name = name[: position + len(separator)]
                names = self.stored.irange(prefix_end(name))
            yield name

    def entries(self, selection: KeyOrPrefix) -> list[tuple[bytes, KeyEntry]]:
        """The selected keys in order."""
        return [(key, entry) for key in self.names(selection) if (entry := self.entry(key))]

    def entry(self, key: bytes) -> KeyEntry | None:
        if (stored := self.stored.get(key)) is None:
            return None
        flags, lock_index, _, _ = self.attributes(key)
        return KeyEntry(stored.value, stored.create_revision, stored.mod_revision, flags, lock_index, self.holder(key))

    def attributes(self, key: bytes) -> KeyAttributes:
        stored = self.stored.get(ATTRIBUTES + key)
        return KeyAttributes() if stored is None else KeyAttributes.parse(stored.value)

    def holder(self, key: bytes) -> str:
        """The ID of the session that holds a key; empty if there is none."""
        lock = self.stored.get(LOCKS + key)
        return "" if lock is None else lock.value.decode(errors="replace")

    def is_release_due(self, key: bytes) -> bool:
        """Whether the session that held a key has ended, and no agent has released the key yet."""
        return LOCKS + key not in self.stored and bool(self.attributes(key).behavior)

    def due_releases(self) -> list[bytes]:
        """All keys whose release is due."""
        keys = (name.removeprefix(ATTRIBUTES) for name in self.names(KeyOrPrefix(ATTRIBUTES, True)))
        return list(filter(self.is_release_due, keys))


def key_of(name: bytes) -> bytes:
    """The key that a stored key belongs to."""
    return name.removeprefix(ATTRIBUTES).removeprefix(LOCKS)
