"""Exports keys, and imports those that differ."""

from __future__ import annotations

import io
import math
import time
from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, NamedTuple

from twistedkv.client import methods
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.txn import Key, split_into_txns
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, KVError, RequestTooLargeError, RPCError
from twistedkv.keyspace.comparing import MAX_TXN_OPS, REPEATABLE_TXN, Difference, read_keys
from twistedkv.keyspace.records import Format, RecordError, read_records
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue

_NO_KEY: Final = KeyValue()


async def export_keys(reader: RangeReader, style: Format) -> AsyncGenerator[tuple[str, Sequence[KeyValue]], None]:
    """The text of an export in pieces, each with the keys that it contains."""
    yield style.begin, ()
    between = ""
    async with aclosing(reader.pages()) as pages:
        async for page in pages:
            yield between + style.between.join(map(style.write, page)), page
            between = style.between
    yield style.end, ()


class Item(NamedTuple):
    """A key to be written.

    Attributes:
        end_s: when the key expires, as ``time.monotonic()``; 0 for never; None to ignore its expiry.
    """

    key: bytes
    value: bytes
    end_s: int | None = None

    @property
    def size_bytes(self) -> int:
        """The size of key and value."""
        return len(self.key) + len(self.value)

    def equals(self, pair: KeyValue | None) -> bool:
        """Whether an existing key has this item's value, and a lease exactly if the item expires."""
        return (
            pair is not None
            and pair.value == self.value
            and (self.end_s is None or bool(pair.lease) == bool(self.end_s))
        )


@dataclass(slots=True)
class Source:
    """A file, and which of its keys to import.

    Args:
        old, new: a prefix and its replacement. Keys without the prefix are skipped.
        nested: see :func:`~twistedkv.keyspace.records.read_records`.
    """

    name: str
    old: bytes
    new: bytes
    with_leases: bool | None
    nested: str | None
    leased: int = 0  # keys that were skipped because they had a lease

    def records(self, file: io.BufferedReader) -> Iterator[KeyValue]:
        """The keys to import, under their new names. ``lease`` is 1 if the key had a lease.

        Raises:
            RecordError: the file is invalid.
        """
        for record in read_records(file, self.name, self.nested):
            if record.key.startswith(self.old):
                record.key = self.new + record.key[len(self.old) :]
                if not record.key:
                    raise RecordError("the name of a key would be empty; add a prefix with --to")
                yield record

    def items(self, file: io.BufferedReader) -> Iterator[Item]:
        """The keys to import.

        Raises:
            RecordError: the file is invalid.
        """
        self.leased = 0
        for record in read_records(file, self.name, self.nested):
            if not record.key.startswith(self.old):
                continue
            if record.lease and not self.with_leases:
                self.leased += 1
            elif key := self.new + record.key[len(self.old) :]:
                yield Item(key, record.value)
            else:
                raise RecordError("the name of a key would be empty; add a prefix with --to")


def batches_of(items: Iterable[Item]) -> Iterator[list[Item]]:
    """Group items so that each group fits into a transaction."""
    return split_into_txns(items, lambda item: item.size_bytes, MAX_TXN_OPS)


class Written(NamedTuple):
    """What became of a batch of items."""

    changes: Sequence[Difference] = ()  # with whole keys; the left side is the former one
    same: int = 0
    revision: int = 0  # 0 if nothing was written
    too_large: bytes = b""  # the only key of a batch that the server has refused


class KeyWriter:
    """Writes items to the cluster, except those that it already has.

    Args:
        seen: compare with this revision, and overwrite no later change; 0 overwrites whatever is there.
    """

    def __init__(self, channel: Channel, seen: int = 0) -> None:
        self._channel = channel
        self._seen = seen
        self._leases: dict[int, int] = {}  # IDs by the time at which they end

    async def write(self, batch: Sequence[Item], is_dry: bool) -> Written:
        """Compare a batch, and write the items that differ unless ``is_dry``.

        Raises:
            RPCError: with the code ABORTED if a key has changed since it was seen. Nothing of the batch is written.
        """
        wanted = {item.key: item for item in batch}  # a file may have a key twice, and a transaction may not
        existing = await read_keys(self._channel, wanted, self._seen)
        items = [item for item in wanted.values() if not item.equals(existing.get(item.key))]
        revision = 0
        if items and not is_dry:
            puts = [pb.PutRequest(key=each.key, value=each.value, lease=await self._lease(each)) for each in items]
            request = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
            if self._seen:
                for each in items:
                    request.compare.append(Key(each.key).mod_revision == existing.get(each.key, _NO_KEY).mod_revision)
            try:
                response = await self._channel.unary(methods.TXN if self._seen else REPEATABLE_TXN, request)
            except KVError as error:
                if len(batch) > 1 or not _is_too_large(error):
                    raise
                return Written(too_large=batch[0].key)
            if not response.succeeded:
                raise RPCError(Code.ABORTED, "somebody else has changed one of the keys since the preview")
            revision = response.header.revision
        changes = [Difference(each.key, existing.get(each.key), KeyValue(value=each.value)) for each in items]
        return Written(changes, len(wanted) - len(items), revision)

    async def _lease(self, item: Item) -> int:
        """The lease for an item. Items that expire at the same time share one."""
        if not item.end_s:
            return 0
        now_s = time.monotonic()
        end_s = max(item.end_s, math.ceil(now_s) + 1)  # the item may have expired since it was read
        if end_s not in self._leases:
            request = pb.LeaseGrantRequest(TTL=math.ceil(end_s - now_s))
            self._leases[end_s] = (await self._channel.unary(methods.LEASE_GRANT, request)).ID
        return self._leases[end_s]


def _is_too_large(error: KVError) -> bool:
    """Whether a request exceeds the server's ``--max-request-bytes``, or the limit of its gRPC library."""
    return isinstance(error, RequestTooLargeError) or "message larger than max" in error.text
