"""The plan for each kind of change. These functions only read."""

from __future__ import annotations

from collections.abc import AsyncIterable, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Final

from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.keyspace.comparing import Difference, read_keys, side_by_side
from twistedkv.keyspace.plans.applying import Receipt, StoppedError, digest
from twistedkv.keyspace.plans.plan import Change, Plan, Reason
from twistedkv.keyspace.plans.planner import Planner
from twistedkv.pb.kv_pb2 import KeyValue

_BATCH_KEYS: Final = 2000  # that are read at a time by their names


@dataclass(frozen=True, slots=True)
class Choice:
    """Some of the keys below a prefix.

    Attributes:
        names: without the prefix; None for all. An empty name is the prefix itself.
        accepts: gets each key without the prefix, with both of its sides.
    """

    names: Sequence[bytes] | None = None
    accepts: Callable[[Difference], bool] = lambda each: True


EVERYTHING: Final = Choice()
ONLY_THE_KEY: Final = Choice(names=(b"",))


@dataclass(frozen=True, slots=True)
class Edit:
    """A value that the user has typed.

    Attributes:
        value: None to delete the key.
        seen: the mod_revision that the user has seen, 0 for no key. None leaves it to the preview to show the key.
        lease: for a key that does not exist yet.
    """

    value: bytes | None
    seen: int | None = None
    lease: int = 0


async def plan_revert(planner: Planner, prefix: bytes, revision: int, choice: Choice = EVERYTHING) -> Plan:
    """Give keys the values that they had at a revision, and delete those that were created since."""
    async for each in _sides(planner, prefix, prefix, revision, choice):
        await planner.set(prefix + each.key, each.left, each.right, is_own_lease=True)
    return await planner.finish()


async def plan_bring_back(planner: Planner, prefix: bytes, revision: int, choice: Choice = EVERYTHING) -> Plan:
    """Create the keys that existed at a revision, and are missing now. Other keys stay as they are."""
    async for each in _sides(planner, prefix, prefix, revision, choice):
        if each.left is None:
            await planner.set(prefix + each.key, None, each.right, is_own_lease=True)
    return await planner.finish()


async def plan_copy_over(planner: Planner, source: bytes, target: bytes, choice: Choice = EVERYTHING) -> Plan:
    """Give the keys below ``target`` the values of those below ``source``. Only keys that are named are deleted."""
    async for each in _sides(planner, target, source, 0, choice):
        if target + each.key and (each.right is not None or choice.names is not None):
            await planner.set(target + each.key, each.left, each.right, is_own_lease=False)
    return await planner.finish()


async def plan_copy(planner: Planner, source: bytes, target: bytes, choice: Choice, *, moves: bool) -> Plan:
    """Copy or rename keys, but replace none. A key that is renamed keeps its lease."""
    async for each in _sides(planner, target, source, 0, choice):
        original, key = each.right, target + each.key
        if original is None:
            continue
        if each.left is not None:
            planner.plan.omit(key, Reason.EXISTS)
        elif moves:
            await _set_both(planner, (key, None, original), (original.key, original, None))
        else:
            await planner.set(key, None, original, is_own_lease=False)
    return await planner.finish()


async def plan_delete(planner: Planner, prefix: bytes) -> Plan:
    """Delete all keys with a prefix."""
    reader = RangeReader(planner.channel, prefix, await planner.begin(prefix))
    async with aclosing(reader.pages()) as pages:
        async for page in pages:
            for pair in page:
                planner.delete_next(pair)
                await planner.advance(reader.count)
    return await planner.finish()


async def plan_import(planner: Planner, batches: AsyncIterable[Sequence[KeyValue]]) -> Plan:
    """Write the keys of a file. A record with a lease stands for a key that had one. The last value of a key counts."""
    wanted: dict[bytes, KeyValue] = {}
    async for batch in batches:
        wanted.update((each.key, each) for each in batch)
    async for key, now in _current(planner, list(wanted)):
        await planner.set(key, now, wanted[key], is_own_lease=False)
    return await planner.finish()


async def plan_edits(planner: Planner, edits: Mapping[bytes, Edit]) -> Plan:
    """Save values. The user has named each key, so those with a lease are included, and keep it.

    Raises:
        StoppedError: a key is not as the user has seen it.
    """
    planner.leases = replace(planner.leases, live=True)
    async for key, now in _current(planner, list(edits)):
        edit = edits[key]
        if edit.seen not in (None, 0 if now is None else now.mod_revision):
            raise StoppedError(0, len(edits), f"somebody else has changed {key.decode(errors='backslashreplace')}")
        wanted = None if edit.value is None else KeyValue(value=edit.value, lease=edit.lease)
        await planner.set(key, now, wanted, is_own_lease=True)
    return await planner.finish()


async def plan_undo(planner: Planner, receipt: Receipt) -> Plan:
    """Take back what a plan has done, except where somebody has changed a key since. Undoing that is a redo."""
    planner.leases = replace(planner.leases, live=True)  # the user has asked for such keys if the receipt has any
    keys = [key for key in receipt.written if key <= receipt.partners.get(key, key)]
    for start in range(0, len(keys), _BATCH_KEYS):
        batch = keys[start : start + _BATCH_KEYS]
        names = [*batch, *(receipt.partners[key] for key in batch if key in receipt.partners)]
        now = await read_keys(planner.channel, names, await planner.begin(names[0]))
        then = await read_keys(planner.channel, names, receipt.revision)
        for key in batch:
            together = [key, receipt.partners[key]] if key in receipt.partners else [key]
            states = [(each, now.get(each), then.get(each)) for each in together]
            if not any(Difference(*each).differs for each in states):
                planner.plan.same += len(together)
            elif any(_digest_of(now.get(each)) != receipt.written[each] for each in together):
                for each in together:
                    planner.plan.omit(each, Reason.CHANGED_SINCE)
            elif len(states) > 1:
                await _set_both(planner, *states)
            else:
                await planner.set(key, now.get(key), then.get(key), is_own_lease=True)
            await planner.advance(len(keys))
    return await planner.finish()


def _digest_of(pair: KeyValue | None) -> bytes | None:
    return None if pair is None else digest(pair.value)


async def _set_both(planner: Planner, *states: tuple[bytes, KeyValue | None, KeyValue | None]) -> None:
    """Move a key, so that its value is never under both names, or under neither."""
    decisions = [await planner.decide(key, now, wanted, is_own_lease=True) for key, now, wanted in states]
    reason = next((each for each in decisions if isinstance(each, Reason)), None)
    if reason is None:
        planner.add(*(each for each in decisions if isinstance(each, Change)))
    else:
        planner.plan.omit(next(key for key, now, _ in states if now is not None), reason)


async def _current(planner: Planner, keys: Sequence[bytes]) -> AsyncIterable[tuple[bytes, KeyValue | None]]:
    """Each key as it is at the plan's revision."""
    for start in range(0, len(keys), _BATCH_KEYS):
        batch = keys[start : start + _BATCH_KEYS]
        found = await read_keys(planner.channel, batch, await planner.begin(batch[0]))
        for key in batch:
            yield key, found.get(key)
            await planner.advance(len(keys))


async def _sides(
    planner: Planner, target: bytes, source: bytes, revision: int, choice: Choice
) -> AsyncIterable[Difference]:
    """The chosen keys without their prefixes: below ``target`` now, and below ``source`` at a revision, or now."""
    channel = planner.channel
    now = await planner.begin(target + choice.names[0] if choice.names else target)
    if choice.names is not None:
        names = list(dict.fromkeys(choice.names))
        for start in range(0, len(names), _BATCH_KEYS):
            batch = names[start : start + _BATCH_KEYS]
            here = await read_keys(channel, filter(None, (target + each for each in batch)), now)
            there = await read_keys(channel, filter(None, (source + each for each in batch)), revision or now)
            for name in batch:
                yield Difference(name, here.get(target + name), there.get(source + name))
                await planner.advance(len(names))
        return
    left, right = RangeReader(channel, target, now), RangeReader(channel, source, revision or now)
    async with aclosing(side_by_side(left, right)) as keys:
        async for each in keys:
            if choice.accepts(each):
                yield each
            await planner.advance(max(left.count, right.count))
