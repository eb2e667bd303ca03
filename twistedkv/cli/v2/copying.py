"""The two directions in which keys are copied between the v2 API and the v3 API."""

from __future__ import annotations

import math
import re
import time
from collections.abc import Callable, Sequence
from enum import Enum, auto
from itertools import chain
from typing import Final

import click
from twisted.internet.defer import Deferred, FirstError, gatherResults

from twistedkv.cli.keyspace.copying import CopyCounts, write_items
from twistedkv.cli.keyspace.scan import Scan
from twistedkv.cli.terminal import key_count, printable, progress
from twistedkv.cli.v2.client import NOT_DIRECTORY, NOT_FILE, V2Client, V2Key, V2RequestError, is_text
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.keyspace.transfer import Item, KeyWriter, batches_of
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue

_CONNECTIONS: Final = 16  # each write waits for the disk, and the v2 API has no transactions
_PAGE_KEYS: Final = 100  # exported at a time
_MAX_NAMED: Final = 20
_NOT_UTF8: Final = "not UTF-8"
_EMPTY: Final = "empty directory"


class SkippedKeys:
    """Counts the keys that cannot be copied by the reason, and remembers the first names."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._names: dict[str, list[str]] = {}

    def add(self, reason: str, name: str) -> None:
        """Add a key."""
        self._counts[reason] = self._counts.get(reason, 0) + 1
        names = self._names.setdefault(reason, [])
        if len(names) < _MAX_NAMED:
            names.append(name)

    def clear(self) -> None:
        """Forget everything, because the keys are read again."""
        self._counts.clear()
        self._names.clear()

    def report(self) -> bool:
        """Print a line for each reason, and return whether any value is missing from the copy."""
        for reason, count in self._counts.items():
            more = ", …" if count > _MAX_NAMED else ""
            click.echo(f"Skipped {key_count(count)} ({reason}): {', '.join(self._names[reason])}{more}")
        return any(reason != _EMPTY for reason in self._counts)


class Exporter:
    """Writes the v2 key ``top`` and all keys below it to the v3 API. Their names there are ``prefix`` and the path."""

    def __init__(self, channel: Channel, client: V2Client, top: str, prefix: bytes) -> None:
        self.skipped = SkippedKeys()
        self._writer = KeyWriter(channel)
        self._client = client
        self._top = top
        self._prefix = prefix
        self._total = 0  # the number of keys, once they have been compared

    async def copy(self, counts: CopyCounts, is_dry: bool) -> None:
        """Compare all keys, and write those that differ unless ``is_dry``."""
        self.skipped.clear()
        items: list[Item] = []
        with progress("Comparing" if is_dry else "Exporting", "keys") as report:
            async for found in self._client.keys(self._top):
                if not is_text(found.path + (found.value or "")):
                    reason = _NOT_UTF8 if found.value is not None else "directory that is not UTF-8, with all its keys"
                    self.skipped.add(reason, found.shown_path)
                elif found.value is None:
                    self.skipped.add(_EMPTY, found.shown_path)
                else:
                    items.append(Item(self._prefix + found.path.encode(), found.value.encode(), found.end_s))
                if len(items) == _PAGE_KEYS:
                    await self._write(items, counts, is_dry)
                    items.clear()
                    report(counts.total, self._total)
            await self._write(items, counts, is_dry)
        self._total = counts.total

    async def _write(self, items: Sequence[Item], counts: CopyCounts, is_dry: bool) -> None:
        for batch in batches_of(items):
            await write_items(self._writer, batch, counts, is_dry)


class _Outcome(Enum):
    NEW = auto()
    CHANGED = auto()
    SAME = auto()
    CONFLICT = auto()  # a directory has its name, or a key the name of one of its directories


class Importer:
    """Writes v3 keys to the v2 API, except those that it already has.

    Args:
        connect: opens a connection to the v2 API.
        prefix: the part of the keys before the path.
    """

    def __init__(self, channel: Channel, connect: Callable[[], V2Client], prefix: bytes) -> None:
        self.clients = [connect() for _ in range(_CONNECTIONS)]
        self.skipped = SkippedKeys()
        self._channel = channel
        self._prefix = prefix
        self._paths: set[str] = set()  # of the keys so far
        self._ends_s: dict[int, int] = {}  # when leases end, by ID; 0 if they have ended

    async def aclose(self) -> None:
        """Close all connections."""
        for client in self.clients:
            await client.aclose()

    async def copy(self, counts: CopyCounts, is_dry: bool) -> None:
        """Compare all keys, and write those that differ unless ``is_dry``."""
        self.skipped.clear()
        self._paths.clear()
        scan = Scan(self._channel, self._prefix and self._prefix + b"/")
        with progress("Comparing" if is_dry else "Importing", "keys") as report:
            async for page in scan.pages():
                await self._write([key for pair in page if (key := await self._key_of(pair))], counts, is_dry)
                report(counts.total, scan.count)

    async def _key_of(self, pair: KeyValue) -> V2Key | None:
        """The v2 key for a v3 key. None if there cannot be one, or if its lease has just ended."""
        try:
            path, value = pair.key[len(self._prefix) :].decode(), pair.value.decode()
        except UnicodeDecodeError:
            self.skipped.add(_NOT_UTF8, printable(pair.key))
            return None
        names = path.split("/")
        if names[0] or len(names) < 2 or not all(names[1:]) or "." in names or ".." in names:
            self.skipped.add("not a path such as /a/b", printable(pair.key))
        elif any(path[: slash.start()] in self._paths for slash in re.finditer("/", path)):
            self.skipped.add("its directory is a key, too", printable(pair.key))
        elif not pair.lease:
            self._paths.add(path)
            return V2Key(path, value)
        elif end_s := await self._end_s(pair.lease):
            self._paths.add(path)
            return V2Key(path, value, end_s)
        return None

    async def _end_s(self, lease: int) -> int:
        if lease not in self._ends_s:
            response = await self._channel.unary(methods.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease))
            self._ends_s[lease] = math.ceil(time.monotonic()) + response.TTL if response.TTL > 0 else 0
        return self._ends_s[lease]

    async def _write(self, keys: Sequence[V2Key], counts: CopyCounts, is_dry: bool) -> None:
        """Write keys through all connections at the same time."""
        parts = [keys[start::_CONNECTIONS] for start in range(_CONNECTIONS)]
        writing = [
            Deferred.fromCoroutine(_write_part(client, part, is_dry))
            for client, part in zip(self.clients, parts, strict=True)
        ]
        try:
            outcomes = await gatherResults(writing, consumeErrors=True)
        except FirstError as error:
            for each in writing:
                each.cancel()
            error.subFailure.raiseException()
        for key, outcome in zip(chain(*parts), chain(*outcomes), strict=True):
            match outcome:
                case _Outcome.SAME:
                    counts.same += 1
                case _Outcome.CONFLICT:
                    self.skipped.add("a v2 key is in the way", printable(self._prefix) + key.shown_path)
                case _:
                    counts.add(key.path.encode(), outcome is _Outcome.NEW, is_dry)


async def _write_part(client: V2Client, keys: Sequence[V2Key], is_dry: bool) -> list[_Outcome]:
    return [await _write_key(client, key, is_dry) for key in keys]


async def _write_key(client: V2Client, key: V2Key, is_dry: bool) -> _Outcome:
    assert key.value is not None
    try:
        existing = await client.get(key.path)
        if existing is not None and existing.value is None:
            return _Outcome.CONFLICT
        if existing is not None and (existing.value, bool(existing.end_s)) == (key.value, bool(key.end_s)):
            return _Outcome.SAME
        if not is_dry:
            await client.set(key.path, key.value.encode(), key.end_s)
    except V2RequestError as error:
        if error.number in (NOT_FILE, NOT_DIRECTORY):
            return _Outcome.CONFLICT
        raise
    return _Outcome.NEW if existing is None else _Outcome.CHANGED
