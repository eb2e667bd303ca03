"""Examines a finished plan before it is applied. These functions change nothing."""

from collections.abc import Container

from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.transport.channel import Channel
from twistedkv.keyspace.comparing import read_keys
from twistedkv.keyspace.plans.plan import Plan


async def changed_since(channel: Channel, plan: Plan, revision: int) -> list[bytes]:
    """The keys of an import's plan that are not as they were at a revision, which must not be later than the plan's.

    The keys are read again, so that a change since the plan was made is found before the first transaction. A key that
    was created and deleted again is as it was.

    Raises:
        CompactedError: the plan creates keys, and it is no longer known whether they existed at the revision.
    """
    changed = []
    for part in plan.parts:
        seen = {condition.key: condition.mod_revision for condition in plan.units.request(part).compare}
        now = {key: pair.mod_revision for key, pair in (await read_keys(channel, seen)).items()}
        deleted = await read_keys(channel, [key for key in seen if not seen[key]], revision)
        changed += [key for key in seen if seen[key] > revision or seen[key] != now.get(key, 0) or key in deleted]
    return sorted(changed)


async def resulting_keys(channel: Channel, plan: Plan, prefix: bytes, imported: Container[bytes]) -> dict[bytes, bytes]:
    """The values that the keys with a prefix have after an import's plan, by their names without the prefix.

    Keys with a lease, such as locks, are left out unless they are among the ``imported`` ones.
    """
    pairs = RangeReader(channel, prefix, plan.revision).pairs()
    values = {pair.key: pair.value async for pair in pairs if not pair.lease or pair.key in imported}
    for part in plan.parts:
        for operation in plan.units.request(part).success:
            if operation.HasField("request_put"):
                values[operation.request_put.key] = operation.request_put.value
            else:
                del values[operation.request_delete_range.key]
    return {key.removeprefix(prefix): values[key] for key in sorted(values) if key.startswith(prefix)}
