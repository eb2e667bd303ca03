"""Gives reverted keys the flags that they had in Consul's API.

Go's client refuses a lock whose key lacks its flags, and every revision of OpenTofu's state has such a key beside it.
"""

from contextlib import aclosing, suppress

from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.errors import PermissionDeniedError
from twistedkv.keyspace.comparing import KeyDifference, side_by_side
from twistedkv.keyspace.consulkeys import ATTRIBUTES, KeyAttributes
from twistedkv.keyspace.plans.planner import Planner
from twistedkv.pb.kv_pb2 import KeyValue


class EarlierFlags:
    """The flags that the keys with a prefix had at a revision, if the user may read them.

    Args:
        until: if it is not 0, flags that were changed after this revision stay.
    """

    def __init__(self, planner: Planner, prefix: bytes, revision: int, until: int = 0) -> None:
        self._planner = planner
        self._prefix = ATTRIBUTES + prefix
        self._revision = revision
        self._until = until
        # If the prefix includes the attributes, the plan already reverts them.
        self._changed: dict[bytes, KeyDifference] | None = {} if ATTRIBUTES.startswith(prefix) else None

    async def restore(self, reverted: KeyDifference) -> None:
        """Add the flags of a key to the plan, unless the key is deleted, or may be skipped for its lease."""
        if reverted.right is None or any(side is not None and side.lease for side in (reverted.left, reverted.right)):
            return
        if self._changed is None:
            self._changed = await self._read(self._planner.plan.revision)
            if self._until:
                earlier = {(key, _flags(each.left)) for key, each in (await self._read(self._until)).items()}
                self._changed = {
                    key: each for key, each in self._changed.items() if (key, _flags(each.left)) in earlier
                }
        if (stored := self._changed.get(reverted.key)) is not None:
            attributes = KeyAttributes.of(stored.left)._replace(flags=_flags(stored.right))
            wanted = KeyValue(value=attributes.encoded()) if any(attributes) else None
            await self._planner.set(self._prefix + reverted.key, stored.left, wanted, is_own_lease=False)

    async def _read(self, later: int) -> dict[bytes, KeyDifference]:
        revisions = later, self._revision
        now, then = (RangeReader(self._planner.channel, self._prefix, revision) for revision in revisions)
        with suppress(PermissionDeniedError):
            async with aclosing(side_by_side(now, then)) as sides:
                return {each.key: each async for each in sides if _flags(each.left) != _flags(each.right)}
        return {}


def _flags(attributes: KeyValue | None) -> int:
    return KeyAttributes.of(attributes).flags
