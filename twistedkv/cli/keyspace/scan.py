"""Reads any number of keys for a command."""

from collections.abc import AsyncGenerator, Sequence

from twistedkv.cli.keyspace.revisions import compaction_error
from twistedkv.client import methods
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import CompactedError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue


class RangeScan(RangeReader):
    """Reads a range, and explains the error if its revision has been compacted."""

    async def pages(self) -> AsyncGenerator[Sequence[KeyValue]]:
        """The keys and values, in non-empty pages.

        Raises:
            CommandError: the revision has been compacted; the hint tells the oldest one that is left.
            KVError: another refusal of the server.
        """
        try:
            async for page in super().pages():
                yield page
        except CompactedError:
            raise await compaction_error(self._channel, self._next, self._end) from None


async def count_keys(channel: Channel, start: bytes, end: bytes, revision: int) -> int:
    request = pb.RangeRequest(key=start, range_end=end, revision=revision, count_only=True)
    try:
        return (await channel.unary(methods.RANGE, request)).count
    except CompactedError:
        raise await compaction_error(channel, start, end) from None
