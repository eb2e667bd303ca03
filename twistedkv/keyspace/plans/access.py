"""Finds out what the server would refuse, so that a refusal does not stop a plan half way.

A trial is a transaction without conditions that has operations only in its failure branch. That branch never runs, but
the server checks its permissions and its size. Trials cover many keys at once, because each one is an entry of the Raft
log, and each refusal a line of the audit log. They never put, because a put counts against the quota in either
branch, and could raise the NOSPACE alarm (etcd ``storage/quota.go``, costTxn).
"""

from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from contextlib import aclosing
from itertools import batched, pairwise
from typing import Final

from twistedkv.client import methods
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, KVError, PermissionDeniedError, RequestTooLargeError, RPCError, TooManyOpsError
from twistedkv.keyspace.comparing import MAX_TXN_OPS, REPEATABLE_TXN, read_keys
from twistedkv.keyspace.plans.plan import OmissionReason
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.text.printable import printable

# The most forbidden keys that a plan may have. Finding each one takes at least one refused request.
MAX_FORBIDDEN: Final = 200
_RANGE_KEYS: Final = 5000  # This many keys are read as one range, if there are few other keys between them.
_HEADER_BYTES: Final = 512  # The server may add this many bytes to a request before it checks the size.
_SMALL_BYTES: Final = 512  # Every server accepts a request of this size.

Found = KeyValue | OmissionReason | None
"""A key as it was read: None if it does not exist, and a reason if it must not be read."""


class PermissionProbe:
    """Probes the permissions and request limits of one user on one server, without changing anything.

    Args:
        request_bytes: the server's limit for a request; 0 if it is not known.
    """

    def __init__(self, channel: Channel, request_bytes: int) -> None:
        self._channel = channel
        # The largest size that is known to fit.
        self._accepted_bytes = max(request_bytes - _HEADER_BYTES, _SMALL_BYTES)
        self._refused_bytes = float("inf")  # The smallest size that is known not to fit.
        self._reads_ranges = True
        self._forbidden: set[bytes] = set()
        self._may_use: dict[int, bool] = {}  # Whether the user may attach keys, by lease ID.

    def forbid(self, key: bytes) -> None:
        """Note a key for which the server has refused a request.

        Raises:
            RPCError: with the code PERMISSION_DENIED, if more than :data:`MAX_FORBIDDEN` keys are forbidden.
        """
        self._forbidden.add(key)
        if len(self._forbidden) > MAX_FORBIDDEN:
            raise RPCError(
                Code.PERMISSION_DENIED,
                f"permission denied for more than {MAX_FORBIDDEN} of these keys, such as "
                f"{printable(min(self._forbidden))}; choose only keys that you may read and write",
            )

    async def read(self, keys: Sequence[bytes], revision: int) -> AsyncGenerator[Found]:
        """Read these keys at a revision. An empty key does not exist."""
        for batch in batched(keys, _RANGE_KEYS):
            read = self._by_range if await self._is_dense(batch, revision) else self._by_names
            async with aclosing(read(batch, revision)) as pairs:
                async for pair in pairs:
                    yield pair

    async def may_write_range(self, keys: Sequence[bytes]) -> bool:
        """Whether the user may write these keys, and all possible keys between them."""
        return await self._permits([_delete(min(keys), max(keys) + b"\0")])

    async def unwritable(self, keys: Sequence[bytes]) -> set[bytes]:
        """The given keys that the user must not write."""
        refused = set()
        async with aclosing(self._refused(sorted(keys))) as found:
            async for key in found:
                self.forbid(key)
                refused.add(key)
        return refused

    async def unusable(self, leases: Mapping[int, bytes]) -> set[int]:
        """The leases to which the user must not attach a key. ``leases`` maps each lease to a key to be attached.

        Attaching a key needs the permission to write all keys of the lease (etcd ``apply/auth.go``, checkLeasePuts). A
        lease whose keys the user must not list counts as unusable.
        """
        attached = {lease: await self._keys_of(lease) for lease in leases if lease not in self._may_use}
        are_all_writable = await self._may_write_all([key for keys in attached.values() for key in keys or ()])
        for lease, keys in attached.items():
            self._may_use[lease] = keys is not None and (are_all_writable or await self._may_write_all(keys))
            if not self._may_use[lease]:
                self.forbid(leases[lease])
        return {lease for lease in leases if not self._may_use[lease]}

    async def fits(self, size_bytes: int, writable: bytes) -> bool:
        """Whether the server accepts a transaction of this size. ``writable`` is any key of the plan."""
        if self._accepted_bytes < size_bytes < self._refused_bytes:
            padding = pb.Compare(key=writable, target=pb.Compare.VALUE)
            inner = pb.TxnRequest(compare=[padding], success=[_delete(writable)])
            inner.compare[0].value = bytes(max(size_bytes - inner.ByteSize(), 0))
            try:
                await self._channel.unary(REPEATABLE_TXN, pb.TxnRequest(failure=[pb.RequestOp(request_txn=inner)]))
                self._accepted_bytes = size_bytes
            except PermissionDeniedError:  # The user of a dry run may only read, and cannot find out the limit.
                self._accepted_bytes = size_bytes
            except KVError as error:
                if not is_too_much(error):
                    raise
                self._refused_bytes = size_bytes
        return size_bytes <= self._accepted_bytes

    async def largest_fitting(self, sizes_bytes: Collection[int], writable: bytes) -> int:
        """The largest of these sizes that :meth:`fits`; 0 if none does."""
        sizes = sorted(sizes_bytes)
        if await self.fits(sizes[-1], writable):
            return sizes[-1]
        # The number of sizes that are known to fit, and the position of the first size that is known not to.
        fitting, refused = 0, len(sizes) - 1
        while fitting < refused:
            middle = (fitting + refused) // 2
            if await self.fits(sizes[middle], writable):
                fitting = middle + 1
            else:
                refused = middle
        return sizes[fitting - 1] if fitting else 0

    async def _is_dense(self, keys: Sequence[bytes], revision: int) -> bool:
        """Whether it is cheaper to read all keys from the first of these to the last."""
        is_long = len(keys) > 3 * MAX_TXN_OPS
        if not (is_long and self._reads_ranges and all(one < other for one, other in pairwise(keys))):
            return False
        request = pb.RangeRequest(key=keys[0] or b"\0", range_end=keys[-1] + b"\0", revision=revision, count_only=True)
        try:
            return (await self._channel.unary(methods.RANGE, request)).count <= 3 * len(keys)
        except PermissionDeniedError:
            self._reads_ranges = False
            return False

    async def _by_range(self, keys: Sequence[bytes], revision: int) -> AsyncGenerator[Found]:
        reader = RangeReader.between(self._channel, keys[0], keys[-1] + b"\0", revision)
        async with aclosing(reader.pairs()) as pairs:
            pair = await anext(pairs, None)
            for key in keys:
                while pair is not None and pair.key < key:
                    pair = await anext(pairs, None)
                yield pair if pair is not None and pair.key == key else None

    async def _by_names(self, keys: Sequence[bytes], revision: int) -> AsyncGenerator[Found]:
        for batch in batched(keys, MAX_TXN_OPS):
            found = await self._readable([key for key in batch if key], revision)
            for key in batch:
                yield found.get(key)

    async def _readable(self, keys: Sequence[bytes], revision: int) -> Mapping[bytes, Found]:
        try:
            return await read_keys(self._channel, keys, revision)
        except PermissionDeniedError, TooManyOpsError:
            if len(keys) == 1:
                self.forbid(keys[0])
                return {keys[0]: OmissionReason.FORBIDDEN}
        half = len(keys) // 2
        return {**await self._readable(keys[:half], revision), **await self._readable(keys[half:], revision)}

    async def _keys_of(self, lease: int) -> Sequence[bytes] | None:
        """The keys attached to a lease; None if the user must not read all of them."""
        request = pb.LeaseTimeToLiveRequest(ID=lease, keys=True)
        try:
            return list((await self._channel.unary(methods.LEASE_TIME_TO_LIVE, request)).keys)
        except PermissionDeniedError:
            return None

    async def _may_write_all(self, keys: Sequence[bytes]) -> bool:
        async with aclosing(self._refused(sorted(keys))) as found:
            return await anext(found, None) is None

    async def _refused(self, keys: Sequence[bytes]) -> AsyncGenerator[bytes]:
        """The keys that the user must not write, found by bisecting these sorted keys."""
        untried = [keys] if keys else []
        while untried:
            some = untried.pop()
            if await self._permits(_deletions(some)):
                continue
            if len(some) == 1:
                yield some[0]
            else:
                half = len(some) // 2
                untried += [some[half:], some[:half]]

    async def _permits(self, operations: Sequence[pb.RequestOp]) -> bool:
        try:
            await self._channel.unary(REPEATABLE_TXN, pb.TxnRequest(failure=operations))
        except KVError as error:
            # A request that is too large counts as refused, so that the caller tries fewer keys.
            if not isinstance(error, PermissionDeniedError) and not is_too_much(error):
                raise
            return False
        return True


def is_too_much(error: KVError) -> bool:
    """Whether a request exceeds ``--max-txn-ops``, ``--max-request-bytes``, or the limit of the gRPC library."""
    return isinstance(error, (TooManyOpsError, RequestTooLargeError)) or "message larger than max" in error.text


def _deletions(keys: Sequence[bytes]) -> list[pb.RequestOp]:
    """Operations that need the permission to write these sorted keys."""
    if len(keys) > MAX_TXN_OPS:
        return [_delete(keys[0], keys[-1] + b"\0")]
    return [_delete(key) for key in keys]


def _delete(key: bytes, end: bytes = b"") -> pb.RequestOp:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=end))
