"""Finds out what became of a transaction of a plan, by reading its keys."""

from collections.abc import Sequence

from twistedkv.client.transport.channel import Channel
from twistedkv.keyspace.comparing import REPEATABLE_TXN
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue


class TransactionProbe:
    """Finds out whether a transaction was applied. It must have a condition for each operation, in the same key order.

    Args:
        planned: the revision at which the conditions were true.
    """

    def __init__(self, channel: Channel, request: pb.TxnRequest, planned: int) -> None:
        self._channel = channel
        self._request = request
        self._planned = planned

    async def changed_key(self, revision: int = 0) -> bytes | None:
        """A key that makes a condition false at a revision, or now; None if all conditions are true."""
        conditions = self._request.compare
        reads = [_first(condition, revision) for condition in conditions]
        for read in reads:
            if read.range_end:
                read.min_mod_revision = self._planned + 1
        for condition, pair in zip(conditions, _pairs(await self._read(reads)), strict=True):
            if condition.range_end:
                if pair is not None:
                    return pair.key
            elif condition.mod_revision != (0 if pair is None else pair.mod_revision):
                return condition.key
        return None

    async def applied_at(self, earlier: int) -> int:
        """The revision at which the transaction was applied; 0 if it has not been applied so far.

        The same change by another client cannot be told apart.

        Args:
            earlier: a revision from before the transaction was sent.

        Raises:
            CompactedError: the revisions that would show it have been compacted.
        """
        response = await self._read([_first(condition, 0) for condition in self._request.compare])
        if any(condition.mod_revision for condition in self._request.compare):
            candidates = {await self._last_replaced_at(earlier, response.header.revision)}
        else:  # The transaction only creates keys.
            candidates = {pair.create_revision for pair in _pairs(response) if pair is not None}
        for revision in sorted(candidates):
            if revision > earlier and await self._is_result(revision) and await self.changed_key(revision - 1) is None:
                return revision
        return 0

    async def _last_replaced_at(self, low: int, high: int) -> int:
        """The first revision from ``low`` to ``high`` at which none of the keys is as planned; 0 if there is none."""
        if await self._has_old_keys(high):
            return 0
        while low < high:
            middle = (low + high) // 2
            if await self._has_old_keys(middle):
                low = middle + 1
            else:
                high = middle
        return high

    async def _has_old_keys(self, revision: int) -> bool:
        reads = [_first(condition, revision) for condition in self._request.compare]
        for read in reads:
            read.max_mod_revision = self._planned
        return any(pair is not None for pair in _pairs(await self._read(reads)))

    async def _is_result(self, revision: int) -> bool:
        """Whether this revision has written what the transaction writes, and lacks what it deletes."""
        reads = [_first(condition, revision) for condition in self._request.compare]
        for read in reads:
            read.keys_only = False
        results = zip(self._request.success, _pairs(await self._read(reads)), strict=True)
        return all(_has_caused(operation, pair, revision) for operation, pair in results)

    async def _read(self, reads: Sequence[pb.RangeRequest]) -> pb.TxnResponse:
        request = pb.TxnRequest(success=[pb.RequestOp(request_range=read) for read in reads])
        return await self._channel.unary(REPEATABLE_TXN, request)


def _first(condition: pb.Compare, revision: int) -> pb.RangeRequest:
    """Reads the first key to which a condition applies."""
    return pb.RangeRequest(key=condition.key, range_end=condition.range_end, revision=revision, limit=1, keys_only=True)


def _has_caused(operation: pb.RequestOp, pair: KeyValue | None, revision: int) -> bool:
    if not operation.HasField("request_put"):
        return pair is None
    put = operation.request_put
    if pair is None or pair.mod_revision != revision:
        return False
    return pair.value == put.value and (put.ignore_lease or pair.lease == put.lease)


def _pairs(response: pb.TxnResponse) -> list[KeyValue | None]:
    return [next(iter(result.response_range.kvs), None) for result in response.responses]
