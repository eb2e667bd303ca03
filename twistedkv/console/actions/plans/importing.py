"""Reads a file that a page has sent, and gives its keys their names in the open folder."""

import io
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import Code, RPCError
from twistedkv.keyspace.parsing import Warn
from twistedkv.keyspace.plans.kinds import ImportScope, plan_import
from twistedkv.keyspace.plans.plan import MAX_NAMED, Plan
from twistedkv.keyspace.plans.planner import Planner
from twistedkv.keyspace.prefixes import PrefixOverlap
from twistedkv.keyspace.records import RecordError, read_records
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.text.printable import printable

_BATCH_RECORDS: Final = 1000  # Only this many records are parsed at a time, because a thread cannot be cancelled.
_BATCH_BYTES: Final = 1 << 20
_RECORD_OVERHEAD_BYTES: Final = 300  # The memory that Python needs for a record, besides its name and value.


@dataclass(frozen=True, slots=True)
class UploadedFile:
    """A file, and where its keys go.

    Attributes:
        source: only keys with this prefix are imported, and ``target`` replaces it.
        nested: see :func:`~twistedkv.keyspace.records.read_records`.
    """

    name: str
    content: bytes
    source: bytes
    target: bytes
    nested: str | None

    def key_for(self, name: bytes) -> bytes:
        """The key for a name in the file.

        If the target is a folder, no slash is doubled. A name that already begins with that folder, as those in its
        export do, does not get it twice, unless the user has said which prefix to replace.
        """
        rest = name.removeprefix(self.source)
        if not self.target.endswith(b"/"):
            return self.target + rest
        if self.source:
            return self.target + (rest if self.source.endswith(b"/") else rest.removeprefix(b"/"))
        return self.target + rest.removeprefix(b"/").removeprefix(self.target.removeprefix(b"/"))


async def plan_upload(
    planner: Planner, session: ConsoleSession, upload: UploadedFile, reserve: Callable[[int], None]
) -> Plan:
    """The plan that imports a file. Its warnings say where the stored keys will differ from the file."""
    notes: deque[str] = deque(maxlen=MAX_NAMED)
    scope = ImportScope(upload.target if upload.target.endswith(b"/") else b"")
    plan = await plan_import(planner, _read_upload(session, upload, reserve, notes.append), scope)
    if notes:
        plan.warn(upload.name.encode(errors="replace"), "; ".join(notes))
    for folder, kept in plan.kept.items():
        others = f" and {kept.count - 1:,} more" if kept.count > 1 else ""
        plan.warn(
            folder,
            f"the file does not contain {printable(kept.keys[0])}{others}; "
            "importing in the console does not delete keys",
        )
    return plan


async def _read_upload(
    session: ConsoleSession, upload: UploadedFile, reserve: Callable[[int], None], warn: Warn
) -> AsyncGenerator[Sequence[KeyValue]]:
    """The records of a file with their new names, in batches. They are parsed in a thread.

    Args:
        reserve: gets the memory that each batch needs. A small YAML file can stand for a lot of data.
    """
    reserve(len(upload.content))
    next_batch = partial(_next_batch, _records(upload, warn))
    while True:
        try:
            batch = await session.resources.in_thread(session.channel.reactor, next_batch)
        except RecordError as error:
            raise RPCError(Code.INVALID_ARGUMENT, f"cannot import {upload.name}: {error}") from None
        if not batch:
            return
        reserve(sum(map(_size_of, batch)))
        yield batch


def _records(upload: UploadedFile, warn: Warn) -> Iterator[KeyValue]:
    file: Any = io.BufferedReader(io.BytesIO(upload.content))
    overlap = PrefixOverlap(upload.source)
    names: dict[bytes, bytes] = {}  # The name in the file for each key.

    def renamed(name: bytes) -> bytes | None:
        if not name.startswith(upload.source):
            return None
        overlap.add([name])
        key = upload.key_for(name)
        if not key:
            raise RecordError("the name of a key would be empty; enter a prefix for the keys")
        if names.setdefault(key, name) != name:  # One of the two values would be lost without notice.
            one, other, both = map(printable, (names[key], name, key))
            raise RecordError(f"both {one} and {other} would become {both}; enter the prefix to replace")
        return key

    yield from read_records(file, upload.name, upload.nested, warn, renamed)
    if overlap.unintended is not None:
        warn(f"the prefix {printable(upload.source)} lacks a slash, so it also selects {printable(overlap.unintended)}")


def _next_batch(records: Iterator[KeyValue]) -> list[KeyValue]:
    batch, size_bytes = [], 0
    for record in records:
        batch.append(record)
        size_bytes += _size_of(record)
        if len(batch) == _BATCH_RECORDS or size_bytes >= _BATCH_BYTES:
            break
    return batch


def _size_of(record: KeyValue) -> int:
    return len(record.key) + len(record.value) + _RECORD_OVERHEAD_BYTES
