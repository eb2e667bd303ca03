"""Compares two prefixes, or one prefix at two revisions."""

from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Final, Protocol

from twistedkv.client import methods
from twistedkv.client.kv.rangereader import RangeReader, exceeds_memory
from twistedkv.client.kv.txn import split_into_txns
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue

# A transaction that may be sent twice, because it only reads, or writes the same values again.
REPEATABLE_TXN: Final = replace(methods.TXN, repeatable=True)
MAX_TXN_OPS: Final = 100  # etcd's default limit is 128
_REPORT_KEYS: Final = 500  # Progress is reported after this many keys.


class PagedKeys(Protocol):
    """The keys with a prefix, such as those of a :class:`RangeReader`."""

    @property
    def prefix(self) -> bytes:
        """The prefix with which all keys start."""

    def pages(self) -> AsyncGenerator[Sequence[KeyValue]]:
        """The keys and values, in order."""


@dataclass(frozen=True, slots=True)
class KeyDifference:
    """A key with its state on each side of a comparison. A side is None if the key does not exist there."""

    key: bytes  # The key without the prefix, because the two sides may have different prefixes.
    left: KeyValue | None
    right: KeyValue | None

    @property
    def differs(self) -> bool:
        """Whether the key has different values, or exists on only one side."""
        if self.left is None or self.right is None:
            return self.left is not self.right
        return self.left.value != self.right.value


async def contents(reader: PagedKeys | None) -> AsyncGenerator[tuple[bytes, KeyValue]]:
    """Each key without the prefix, and the whole pair."""
    if reader is not None:
        async with aclosing(reader.pages()) as pages:
            async for page in pages:
                for pair in page:
                    yield pair.key[len(reader.prefix) :], pair


async def side_by_side(left: RangeReader, right: PagedKeys | None) -> AsyncGenerator[KeyDifference]:
    """All keys of two sides in their order, also the equal ones, in constant memory."""
    async with aclosing(contents(left)) as ours, aclosing(contents(right)) as theirs:
        here, there = await anext(ours, None), await anext(theirs, None)
        while here or there:
            key = min(side[0] for side in (here, there) if side)
            old = here[1] if here and here[0] == key else None
            new = there[1] if there and there[0] == key else None
            yield KeyDifference(key, old, new)
            if old is not None:
                here = await anext(ours, None)
            if new is not None:
                there = await anext(theirs, None)


async def differences(
    left: RangeReader, right: RangeReader, report: Callable[[int, int], None]
) -> AsyncGenerator[KeyDifference]:
    """The keys that differ.

    Args:
        report: called now and then with the number of keys that were compared, and about how many there are.
    """
    compared = 0
    async with aclosing(side_by_side(left, right)) as keys:
        async for difference in keys:
            if difference.differs:
                yield difference
            compared += 1
            if compared % _REPORT_KEYS == 0:
                report(compared, max(left.count, right.count, compared))


async def read_keys(channel: Channel, keys: Iterable[bytes], revision: int = 0) -> dict[bytes, KeyValue]:
    """Read the given keys that exist at a revision; 0 is the latest."""
    found: dict[bytes, KeyValue] = {}
    for batch in split_into_txns(keys, len, MAX_TXN_OPS, channel.limits.request_bytes):
        reads = [pb.RequestOp(request_range=pb.RangeRequest(key=key, revision=revision)) for key in batch]
        try:
            response = await channel.unary(REPEATABLE_TXN, pb.TxnRequest(success=reads))
        except KVError as error:
            if len(batch) == 1 or not exceeds_memory(error):
                raise
            for half in (batch[::2], batch[1::2]):
                found |= await read_keys(channel, half, revision)
        else:
            found |= {pair.key: pair for part in response.responses for pair in part.response_range.kvs}
    return found
