"""Reads a file that a page has sent for an import."""

import io
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from twistedkv.console.actions.plans.planning import PlanRequest
from twistedkv.console.encoding import base64_of
from twistedkv.console.history.deletions import common_prefix, folder_of
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import Code, RPCError
from twistedkv.files.decoding import is_text_encoding
from twistedkv.keyspace.formats import FORMATS
from twistedkv.keyspace.layers import FileEntry
from twistedkv.keyspace.parsing import RecordError
from twistedkv.keyspace.plans.kinds import ImportScope, plan_import
from twistedkv.keyspace.plans.plan import MAX_NAMED, Plan
from twistedkv.keyspace.plans.planner import Planner
from twistedkv.keyspace.prefixes import may_lack_slash
from twistedkv.keyspace.records import ImportSource
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.text.printable import printable

_BATCH_RECORDS: Final = 1000  # Only this many records are parsed at a time, because a thread cannot be cancelled.
_BATCH_BYTES: Final = 1 << 20
_RECORD_OVERHEAD_BYTES: Final = 300  # The memory that Python needs for a record, besides its name and value.


async def plan_upload(
    planner: Planner, session: ConsoleSession, source: ImportSource, content: bytes, request: PlanRequest
) -> Plan:
    """The plan that imports a file. Its warnings say where the stored keys will differ from the file.

    If the file is an export, the preview gets the deepest folder that contains all its keys, as ``exported``.
    """
    common: bytes | None = None

    def noting_folder(entries: Iterable[FileEntry]) -> Iterator[FileEntry]:
        nonlocal common
        for entry in entries:
            key = b"" if entry.whole else entry.record.key
            if common is None or not key.startswith(common):
                common = folder_of(key if common is None else common_prefix(common, key))
            yield entry

    notes: deque[str] = deque(maxlen=MAX_NAMED)
    scope = ImportScope(source.new if source.new.endswith(b"/") else b"")
    try:
        _check(source)
        request.reserve(2 * len(content))  # The decoded text is a second copy.
        records = source.renamed(noting_folder(source.entries(io.BytesIO(content), notes.append)))
        plan = await plan_import(planner, _read_upload(session, records, request.reserve), scope)
    except RecordError as error:
        raise RPCError(Code.INVALID_ARGUMENT, f"cannot import {source.name}: {error}") from None
    request.facts["exported"] = base64_of(common or b"")
    if notes:
        plan.warn(source.name.encode(errors="replace"), "; ".join(notes))
    for folder, kept in plan.kept.items():
        others = f" and {kept.count - 1:,} more" if kept.count > 1 else ""
        plan.warn(
            folder,
            f"the file does not contain {printable(kept.keys[0])}{others}; "
            "importing in the console does not delete keys",
        )
    return plan


def _check(source: ImportSource) -> None:
    if source.format not in (None, *FORMATS):
        raise RecordError(f"the format must be one of {', '.join(FORMATS)}")
    if not is_text_encoding(source.encoding):
        raise RecordError("the encoding is unknown; use a name such as gbk or windows-1252")
    for folder in filter(may_lack_slash, (source.old, source.new)):
        raise RecordError(f"the folder {printable(folder)} lacks its final slash")


async def _read_upload(
    session: ConsoleSession, records: Iterator[KeyValue], reserve: Callable[[int], None]
) -> AsyncGenerator[Sequence[KeyValue]]:
    """The records of a file with their new names, in batches. They are parsed in a thread.

    Args:
        reserve: gets the memory that each batch needs. A small YAML file can stand for a lot of data.
    """
    next_batch = partial(_next_batch, records)
    while batch := await session.resources.in_thread(session.channel.reactor, next_batch):
        reserve(sum(map(_size_of, batch)))
        yield batch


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
