"""The text of an export, and the keys that an import takes from a file."""

import io
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.keyspace.decoding import transcoded
from twistedkv.keyspace.parsing import Warn
from twistedkv.keyspace.records import ExportFormat, RecordError, read_records
from twistedkv.pb.kv_pb2 import KeyValue


async def export_keys(
    reader: RangeReader, export_format: ExportFormat
) -> AsyncGenerator[tuple[str, Sequence[KeyValue]]]:
    """The text of an export in pieces, each with the keys that it contains."""
    yield export_format.begin, ()
    between = ""
    async with aclosing(reader.pages()) as pages:
        async for page in pages:
            yield between + export_format.between.join(map(export_format.write, page)), page
            between = export_format.between
    yield export_format.end, ()


@dataclass(frozen=True, slots=True)
class ImportSource:
    """A file, and which of its keys to import.

    Args:
        old, new: a prefix and its replacement. Keys without the prefix are skipped.
        nested: see :func:`~twistedkv.keyspace.records.read_records`.
        encoding: the name of the file's text codec. If it is set, the file is read into memory.
    """

    name: str
    old: bytes
    new: bytes
    nested: str | None
    encoding: str | None = None

    def records(self, file: io.BufferedReader, warn: Warn) -> Iterator[KeyValue]:
        """The keys to import, under their new names. ``lease`` is 1 if the key had a lease.

        Raises:
            RecordError: the file is invalid.
        """
        file = transcoded(file.read(), self.encoding) if self.encoding else file
        return read_records(file, self.name, self.nested, warn, self._renamed)

    def _renamed(self, name: bytes) -> bytes | None:
        if not name.startswith(self.old):
            return None
        if not (key := self.new + name[len(self.old) :]):
            raise RecordError("the name of a key would be empty; add a prefix with --to")
        return key
