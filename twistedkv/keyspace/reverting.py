"""Gives keys the values that they had at another revision, or have under another prefix."""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import AsyncGenerator, Sequence
from typing import Final, NamedTuple

from twistedkv.client import methods
from twistedkv.client.kv.txn import Key
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, LeaseNotFoundError, RPCError, TooManyOpsError
from twistedkv.keyspace.comparing import REPEATABLE_TXN, Difference
from twistedkv.pb import rpc_pb2 as pb

USUAL_TXN_OPS: Final = 128  # the default of --max-txn-ops
_USUAL_REQUEST_BYTES: Final = 1_570_000  # the default of --max-request-bytes, less a header
_NO_LIMIT: Final = 1 << 62


class Step(NamedTuple):
    """A transaction that has changed keys."""

    revision: int
    keys: Sequence[bytes]


class Reversal:
    """Restores keys in as few transactions as the server allows. Each fails if one of its keys has changed meanwhile.

    Args:
        with_leases: restore a deleted key whose lease has ended, without a lease.
        max_bytes: of a request; 0 for the servers' default.

    Attributes:
        skipped: the number of deleted keys that are not restored, because their lease has ended.
        done: the number of keys that were changed.
    """

    def __init__(self, channel: Channel, with_leases: bool = False, max_bytes: int = 0) -> None:
        self._channel = channel
        self._with_leases = with_leases
        self._max_bytes = max_bytes or _USUAL_REQUEST_BYTES
        self._has_lease: dict[int, bool] = {}
        # Each change is a serialized TxnRequest, and so is a run of them. As messages, they would take 2 kB each.
        self._changes = bytearray()
        self._starts = array("q", [0])  # of each change, and of the next one
        self._max_ops = _NO_LIMIT
        self.skipped = self.done = 0

    @property
    def count(self) -> int:
        """The number of keys that change."""
        return len(self._starts) - 1

    @property
    def size_bytes(self) -> int:
        """The size of all changes."""
        return len(self._changes)

    async def add(self, each: Difference) -> bool:
        """Restore the right side of a difference with a whole key, whose left side is the current state.

        Returns false if the key is skipped.
        """
        now, then = each.left, each.right
        if then is None:
            change = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=each.key))
        else:
            put = pb.PutRequest(key=each.key, value=then.value, lease=then.lease)
            if now is not None and then.lease and then.lease == now.lease:
                put.lease, put.ignore_lease = 0, True  # naming it would need permission for all of its keys
            elif then.lease and not await self._lease_exists(then.lease):
                if now is None and not self._with_leases:
                    self.skipped += 1
                    return False
                put.lease, put.ignore_lease = 0, now is not None
            change = pb.RequestOp(request_put=put)
        unchanged = Key(each.key).mod_revision == (0 if now is None else now.mod_revision)
        self._changes += pb.TxnRequest(compare=[unchanged], success=[change]).SerializeToString()
        self._starts.append(len(self._changes))
        return True

    async def plan(self) -> int:
        """Let the server show how many operations it allows, and return the number of transactions. Changes nothing."""
        while parts := self._parts():
            longest = max(parts, key=len)
            try:
                await self._channel.unary(REPEATABLE_TXN, pb.TxnRequest(compare=self._request(longest).compare))
                break
            except TooManyOpsError:
                if len(longest) == 1:
                    raise
                self._max_ops = USUAL_TXN_OPS if len(longest) > USUAL_TXN_OPS else len(longest) // 2
        return len(parts)

    async def commit(self) -> AsyncGenerator[Step, None]:
        """Change the keys, and yield each transaction.

        Raises:
            RPCError: with the code ABORTED if a key or lease has changed. The earlier transactions remain.
        """
        await self.plan()  # may reconnect, if the connection was lost meanwhile; a change must not be repeated
        for part in self._parts():
            request = self._request(part)
            try:
                response = await self._channel.unary(methods.TXN, request)
            except LeaseNotFoundError:
                raise self._stopped("a lease has ended") from None
            if not response.succeeded:
                raise self._stopped("somebody else has changed one of the keys")
            self.done += len(part)
            yield Step(response.header.revision, [each.key for each in request.compare])

    def _stopped(self, reason: str) -> RPCError:
        changed = f"only {self.done:,} of {self.count:,} keys were changed" if self.done else "nothing was changed"
        return RPCError(Code.ABORTED, f"{changed}: {reason} in the meantime")

    def _parts(self) -> list[range]:
        """The numbers of the changes in each transaction."""
        parts, first = [], 0
        while first < self.count:
            fitting = bisect_right(self._starts, self._starts[first] + self._max_bytes) - 1 - first
            parts.append(range(first, first + min(max(fitting, 1), self._max_ops)))
            first = parts[-1].stop
        return parts

    def _request(self, part: range) -> pb.TxnRequest:
        return pb.TxnRequest.FromString(bytes(self._changes[self._starts[part.start] : self._starts[part.stop]]))

    async def _lease_exists(self, lease: int) -> bool:
        if lease not in self._has_lease:  # to list all leases, the user would have to be allowed to read all their keys
            response = await self._channel.unary(methods.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease))
            self._has_lease[lease] = response.TTL >= 0
        return self._has_lease[lease]
