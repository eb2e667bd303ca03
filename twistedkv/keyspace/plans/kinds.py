"""The plan for each kind of change. These functions change nothing."""

import marshal
from bisect import bisect_left
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from heapq import merge
from itertools import batched, islice
from typing import Final

from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.errors import Code, PermissionDeniedError, RPCError
from twistedkv.keyspace.comparing import KeyDifference, PagedKeys, read_keys, side_by_side
from twistedkv.keyspace.consulkeys import ATTRIBUTES
from twistedkv.keyspace.layers import parent_names
from twistedkv.keyspace.parsing import RecordError
from twistedkv.keyspace.plans.access import Found
from twistedkv.keyspace.plans.executor import PlanReceipt, PlanStoppedError, digest
from twistedkv.keyspace.plans.flags import EarlierFlags
from twistedkv.keyspace.plans.plan import ExpiringKey, OmissionReason, OmittedKeys, Plan, PlannedChange
from twistedkv.keyspace.plans.planner import Planner
from twistedkv.keyspace.plans.units import ByteSpool
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.text.printable import printable

_IMPORT_KEYS: Final = 5000  # This many keys are sorted or compared at a time.
_MAX_FOLDERS: Final = 1000  # An import looks for other keys in at most this many folders. Each folder takes a request.


@dataclass(frozen=True, slots=True)
class KeySelection:
    """Selects some of the keys below a prefix for a plan.

    Attributes:
        names: the keys without the prefix; None for all keys. An empty name is the prefix itself.
        accepts: a filter, which is called with the difference of each key. Its key lacks the prefix.
    """

    names: Sequence[bytes] | None = None
    accepts: Callable[[KeyDifference], bool] = lambda _: True


EVERYTHING: Final = KeySelection()
ONLY_THE_KEY: Final = KeySelection(names=(b"",))


@dataclass(frozen=True, slots=True)
class ImportScope:
    """Where an import looks for stored keys that its file lacks.

    Attributes:
        prefix: the prefix of all keys of the file. If it is empty, the import deletes nothing.
        prunes: whether to delete the keys that the file lacks. Otherwise those in the file's folders are noted in
            :attr:`Plan.kept`.
        excluded: shell patterns for the names, without the prefix, of keys and folders that are not deleted or noted.
    """

    prefix: bytes = b""
    prunes: bool = False
    excluded: Sequence[bytes] = ()

    def excludes(self, key: bytes) -> bool:
        """Whether a pattern matches the key, or a folder that contains it."""
        name = key.removeprefix(self.prefix).decode(errors="surrogateescape")
        patterns = [pattern.decode(errors="surrogateescape") for pattern in self.excluded]
        patterns += [f"{each.removesuffix('/')}/*" for each in patterns]
        # The prefix ends in a slash, so "*/password" also matches "password".
        return any(fnmatchcase(name, each) or (each[0] == "*" and fnmatchcase(f"/{name}", each)) for each in patterns)


@dataclass(frozen=True, slots=True)
class ValueEdit:
    """A value that the user has typed.

    Attributes:
        value: None to delete the key.
        seen: the mod_revision that the user has seen, 0 for no key. None leaves it to the preview to show the key.
        lease: the lease for a key that does not exist yet.
    """

    value: bytes | None
    seen: int | None = None
    lease: int = 0


async def plan_revert(
    planner: Planner, prefix: bytes, revision: int, selection: KeySelection = EVERYTHING, *, until: int = 0
) -> Plan:
    """Give keys the values that they had at a revision, and delete those that were created since.

    Args:
        until: if it is not 0, the changes after this revision stay.
    """
    flags, sides = EarlierFlags(planner, prefix, revision, until), _sides(planner, prefix, prefix, revision, selection)
    if until:
        reader = RangeReader(planner.channel, prefix, until, is_prefix=selection is not ONLY_THE_KEY)
        sides = _unchanged_since(reader, sides, planner.plan)
    async with aclosing(sides):
        async for difference in sides:
            await planner.set(prefix + difference.key, difference.left, difference.right, is_own_lease=True)
            await flags.restore(difference)
    return await planner.finish()


async def plan_revert_to_saved(planner: Planner, saved: PagedKeys, *, is_prefix: bool) -> Plan:
    """Like :func:`plan_revert`, with the former keys from a backup. Without ``is_prefix``, the prefix is one key."""
    prefix = saved.prefix
    current = RangeReader(planner.channel, prefix, await planner.begin(prefix), is_prefix=is_prefix)
    async with aclosing(side_by_side(current, saved)) as sides:
        async for difference in sides:
            await planner.set(prefix + difference.key, difference.left, difference.right, is_own_lease=True)
            await planner.advance(current.count)
    return await planner.finish()


async def plan_bring_back(
    planner: Planner,
    prefix: bytes,
    revision: int,
    selection: KeySelection = EVERYTHING,
    *,
    gone_at: int = 0,
    replaces: bool = False,
) -> Plan:
    """Create the keys that existed at a revision, and are missing now. Other keys stay as they are.

    Args:
        gone_at: the keys must have been missing at this revision, too. So those that were deleted later stay deleted.
        replaces: the keys that exist now get their former values, too.
    """
    flags, sides = EarlierFlags(planner, prefix, revision), _sides(planner, prefix, prefix, revision, selection)
    if gone_at:
        sides = missing_in(RangeReader(planner.channel, prefix, gone_at, keys_only=True), sides)
    async with aclosing(sides):
        async for difference in sides:
            if difference.left is None or (replaces and difference.right is not None):
                await planner.set(prefix + difference.key, difference.left, difference.right, is_own_lease=True)
                await flags.restore(difference)
    return await planner.finish()


async def plan_copy_over(planner: Planner, source: bytes, target: bytes, selection: KeySelection = EVERYTHING) -> Plan:
    """Give the keys below ``target`` the values of those below ``source``. Only keys that are named are deleted."""
    async with aclosing(_sides(planner, target, source, 0, selection)) as sides:
        async for difference in sides:
            if target + difference.key and (difference.right is not None or selection.names is not None):
                await planner.set(target + difference.key, difference.left, difference.right, is_own_lease=False)
    return await planner.finish()


async def plan_copy(
    planner: Planner, source: bytes, target: bytes, selection: KeySelection, *, moves: bool, revision: int = 0
) -> Plan:
    """Copy or rename keys, but replace none. A key that is renamed keeps its lease.

    Args:
        revision: a copy takes the keys as they were at this revision, unless it is 0.
    """
    if moves and revision:
        raise RPCError(Code.INVALID_ARGUMENT, "keys can be renamed only as they are now")
    waiting = await _waiting_for_names(planner, source, target) if moves and selection is EVERYTHING else {}
    async with aclosing(_sides(planner, target, source, revision, selection)) as sides:
        async for difference in sides:
            original, key = difference.right, target + difference.key
            if original is None:
                continue
            if not key:
                raise RPCError(Code.INVALID_ARGUMENT, f"the new name of {printable(original.key)} would be empty")
            if difference.left is None and moves:
                await _move(planner, original, key, waiting)
            elif difference.left is None:
                await planner.set(key, None, original, is_own_lease=False)
            elif not (moves and selection is EVERYTHING and key.startswith(source)):  # Otherwise it is in `waiting`.
                planner.plan.omit(key, OmissionReason.EXISTS)
    _omit_all(planner, list(waiting), OmissionReason.EXISTS)
    return await planner.finish()


async def plan_delete(planner: Planner, prefix: bytes) -> Plan:
    """Delete all keys with a prefix."""
    reader = RangeReader(planner.channel, prefix, await planner.begin(prefix))
    async with aclosing(reader.pairs()) as pairs:
        async for pair in pairs:
            planner.delete_next(pair)
            await planner.advance(reader.count)
    return await planner.finish()


async def plan_import(
    planner: Planner, batches: AsyncIterable[Sequence[KeyValue | ExpiringKey]], scope: ImportScope | None = None
) -> Plan:
    """Write the keys of a file. A record with a lease stands for a key that had one.

    Args:
        scope: None ignores the stored keys that the file lacks.

    Raises:
        RecordError: two records give a key different values.
    """
    records = _Records(spills=planner.limit_bytes is None)
    async for batch in batches:
        for record in batch:
            records.add(record)
    numbers = await records.in_order(planner.pause)
    if scope is not None:
        await _plan_other_keys(planner, scope, records, numbers)
    for batch_numbers in batched(numbers, _IMPORT_KEYS):
        async with aclosing(_current(planner, [records.key(number) for number in batch_numbers])) as current:
            for number in batch_numbers:
                now, wanted = await anext(current), records.take(number)
                if isinstance(now, OmissionReason):
                    planner.plan.omit(wanted.key, now)
                elif isinstance(wanted, ExpiringKey):
                    planner.set_expiring(now, wanted)
                else:
                    await planner.set(wanted.key, now, wanted, is_own_lease=False)
                await planner.advance(len(numbers))
    return await planner.finish()


async def plan_edits(planner: Planner, edits: Mapping[bytes, ValueEdit]) -> Plan:
    """Save values. The user has named each key, so those with a lease are included, and keep it.

    Raises:
        PlanStoppedError: a key is not as the user has seen it.
    """
    planner.leases = replace(planner.leases, live=True)
    async with aclosing(_current(planner, list(edits))) as current:
        for key, edit in edits.items():
            now = await anext(current)
            if isinstance(now, OmissionReason):
                planner.plan.omit(key, now)
            elif edit.seen not in (None, 0 if now is None else now.mod_revision):
                raise PlanStoppedError(0, len(edits), f"{printable(key)} has changed")
            else:
                wanted = None if edit.value is None else KeyValue(value=edit.value, lease=edit.lease)
                await planner.set(key, now, wanted, is_own_lease=True)
            await planner.advance(len(edits))
    return await planner.finish()


async def plan_undo(planner: Planner, receipt: PlanReceipt) -> Plan:
    """Take back what a plan has done, except where somebody has changed a key since. Undoing that is a redo.

    Raises:
        CompactedError: the former values are no longer in the history.
    """
    # If the receipt has keys with a live lease, the user has already asked to include such keys.
    planner.leases = replace(planner.leases, live=True)
    partners = receipt.partners
    keys = sorted(key for key in receipt.written if key not in partners or key == partners[key][0])
    others = [other for key in keys for other in partners.get(key, ())[1:]]
    async with (
        aclosing(_now_and_before(planner, receipt, keys)) as firsts,
        aclosing(_now_and_before(planner, receipt, others)) as seconds,
    ):
        for key in keys:
            together = partners.get(key, (key,))
            found = [await anext(firsts), *[await anext(seconds) for _ in together[1:]]]
            differences = [difference for difference in found if difference is not None]
            if len(differences) < len(found):
                _omit_all(planner, together, OmissionReason.FORBIDDEN)
            elif all(_content(difference.left) == _content(difference.right) for difference in differences):
                planner.plan.same += len(differences)
            elif any(_digest_of(difference.left) != receipt.written[difference.key] for difference in differences):
                _omit_all(planner, together, OmissionReason.CHANGED_SINCE)
            else:
                await _set_together(planner, *differences)
            await planner.advance(len(keys))
    return await planner.finish()


async def missing_in(reader: RangeReader, sides: AsyncGenerator[KeyDifference]) -> AsyncGenerator[KeyDifference]:
    """The items of the sorted ``sides`` whose keys the reader does not have below its prefix."""
    async with aclosing(_beside(reader, sides)) as found:
        async for difference, pair in found:
            if pair is None:
                yield difference


async def _unchanged_since(
    reader: RangeReader, sides: AsyncGenerator[KeyDifference], plan: Plan
) -> AsyncGenerator[KeyDifference]:
    """The items of the sorted ``sides`` whose left side is still as the reader has it. The plan counts the others."""
    async with aclosing(_beside(reader, sides)) as found:
        async for difference, pair in found:
            if _content(pair) == _content(difference.left):
                yield difference
            elif _content(difference.right) in (_content(pair), _content(difference.left)):
                plan.same += 1  # There was no change to undo, or it is already undone.
            else:
                plan.omit(reader.prefix + difference.key, OmissionReason.CHANGED_SINCE)


async def _beside(
    reader: RangeReader, sides: AsyncGenerator[KeyDifference]
) -> AsyncGenerator[tuple[KeyDifference, KeyValue | None]]:
    """Each item of the sorted ``sides``, and its key as the reader has it."""
    async with aclosing(sides), aclosing(reader.pairs()) as pairs:
        pair = await anext(pairs, None)
        async for difference in sides:
            key = reader.prefix + difference.key
            while pair is not None and pair.key < key:
                pair = await anext(pairs, None)
            yield difference, pair if pair is not None and pair.key == key else None


class _Records:
    """The records of an import.

    No record is planned before all are known, because a later record may have the same key.
    """

    def __init__(self, *, spills: bool) -> None:
        self._keys = ByteSpool(spills=spills)
        self._rests = ByteSpool(spills=spills)
        self._last_key = b""
        self._is_sorted = True

    def add(self, record: KeyValue | ExpiringKey) -> None:
        self._is_sorted &= self._last_key < record.key
        self._last_key = record.key
        self._keys.add(record.key)
        rest = (
            (record.value, 0, record.end_s) if isinstance(record, ExpiringKey) else (record.value, record.lease, None)
        )
        self._rests.add(marshal.dumps(rest))

    async def in_order(self, pause: Callable[[], Awaitable[None]]) -> Sequence[int]:
        """The number of each key's last record, in the order of the keys. Takes no memory if they came in order."""
        numbers = range(len(self._keys))
        if self._is_sorted:
            return numbers
        last: dict[bytes, int] = {}
        runs = []  # Each run is sorted, and no two runs have a key in common.
        for some in batched(numbers, _IMPORT_KEYS):
            new = []
            for number in some:
                key = self.key(number)
                if key not in last:
                    new.append(key)
                elif self._rest(last[key]) != self._rest(number):
                    raise RecordError(f"it has different values for the key {printable(key)}; remove one of them")
                last[key] = number
            runs.append(sorted(new))
            await pause()
        keys = merge(*runs)
        ordered: list[int] = []
        while len(ordered) < len(last):
            ordered += (last[key] for key in islice(keys, _IMPORT_KEYS))
            await pause()
        return ordered

    def key(self, number: int) -> bytes:
        return self._keys.read(range(number, number + 1))

    def take(self, number: int) -> KeyValue | ExpiringKey:
        """Return a record and free its memory. It cannot be taken again."""
        key = self.key(number)
        value, lease, end_s = self._rest(number)
        self._keys.release(number)
        self._rests.release(number)
        return KeyValue(key=key, value=value, lease=lease) if end_s is None else ExpiringKey(key, value, end_s)

    def value(self, number: int) -> bytes:
        return self._rest(number)[0]

    def _rest(self, number: int) -> tuple[bytes, int, int | None]:
        rest: tuple[bytes, int, int | None] = marshal.loads(self._rests.read(range(number, number + 1)))
        return rest


async def _plan_other_keys(planner: Planner, scope: ImportScope, records: _Records, numbers: Sequence[int]) -> None:
    """Delete or note the stored keys that the records lack. ``numbers`` are those of :meth:`_Records.in_order`."""
    prunes = scope.prunes and bool(scope.prefix)
    if not numbers:
        if prunes:  # The command that should have written the file has probably failed.
            raise RecordError("it has no keys to import, so --prune would delete every key; use `tkv del` for that")
        return
    keys = map(records.key, numbers)
    key, has_deleted = next(keys, None), False
    folders = [scope.prefix] if prunes else await _folders_of(planner, records, numbers, scope.prefix)
    for folder in folders:
        try:
            reader = RangeReader(planner.channel, folder, await planner.begin(folder), keys_only=not prunes)
            async with aclosing(reader.pages()) as pages:
                async for page in pages:
                    for pair in page:
                        while key is not None and key < pair.key:
                            key = next(keys, None)
                        if pair.key == key:
                            planner.plan.shared_folders.add(folder)
                        elif pair.lease or scope.excludes(pair.key):  # No file has locks or registrations.
                            continue
                        elif prunes:
                            has_deleted = True
                            await planner.set(pair.key, pair, None, is_own_lease=False)
                            await planner.advance(reader.count)
                        else:
                            planner.plan.kept.setdefault(folder, OmittedKeys()).add(pair.key)
                    await planner.pause()
        except PermissionDeniedError:  # The user may be allowed to read only the keys of the file.
            if prunes:
                raise
    await _warn_of_objects(planner, folders, map(records.key, numbers))
    if prunes and has_deleted and not planner.plan.shared_folders:
        raise RecordError(  # It is probably the wrong file, or an error message.
            f"none of its keys is stored below {printable(scope.prefix)}, so --prune would delete every key there; if "
            "they already begin with that prefix, use --from instead of --to, and otherwise `tkv del`"
        )


async def _warn_of_objects(planner: Planner, folders: Sequence[bytes], imported: Iterable[bytes]) -> None:
    """Warn of JSON objects and arrays that are stored under the name of one of these folders, or of one above them."""
    above = {name for folder in folders for name in parent_names(folder)}
    async with aclosing(_current(planner, sorted(above))) as pairs:
        objects = {pair.key async for pair in pairs if isinstance(pair, KeyValue) and pair.value[:1] in (b"{", b"[")}
    for key in sorted(objects.difference(imported)) if objects else ():
        planner.plan.warn(key, "this value is kept, and mirror_settings merges it with the imported keys below it")


async def _folders_of(planner: Planner, records: _Records, numbers: Sequence[int], prefix: bytes) -> list[bytes]:
    """The deepest folder that has all keys of a file, or else its top folders below ``prefix``, in order.

    A file with only shop/ says nothing about the other folders below the prefix, which may be those of other teams.
    """
    start, end = (bisect_left(numbers, bound, key=records.key) for bound in prefix_range(ATTRIBUTES))
    if 0 < end - start < len(numbers):  # Consul's flags are stored outside the file's folders.
        numbers = [*numbers[:start], *numbers[end:]]
    first, last = (records.key(number)[len(prefix) :].split(b"/")[:-1] for number in (numbers[0], numbers[-1]))
    common = b""
    for one, other in zip(first, last, strict=False):
        if one != other or one == b"0":  # A list with one item may have had more.
            break
        common += one + b"/"
    if common.strip(b"/"):
        return [prefix + common]
    folders: set[bytes] = set()
    for count, number in enumerate(numbers, 1):
        key = records.key(number)
        end = key.find(b"/", len(key) - len(key[len(prefix) :].lstrip(b"/")))
        if end > 0:
            folders.add(key[: end + 1])
        elif prefix:  # The prefix itself is a folder of the file.
            return [prefix]
        elif records.value(number) in (b"[]", b"{}"):  # An empty list or table may have had items before.
            folders.add(key + b"/")
        if len(folders) == _MAX_FOLDERS:
            break
        if count % _IMPORT_KEYS == 0:
            await planner.pause()
    return sorted(folders)


def _content(pair: KeyValue | None) -> tuple[bytes, int] | None:
    return None if pair is None else (pair.value, pair.lease)


def _digest_of(pair: KeyValue | None) -> bytes | None:
    return None if pair is None else digest(pair.value, pair.lease)


def _omit_all(planner: Planner, keys: Sequence[bytes], reason: OmissionReason) -> None:
    for key in keys:
        planner.plan.omit(key, reason)


async def _waiting_for_names(planner: Planner, source: bytes, target: bytes) -> dict[bytes, bytes]:
    """The keys whose new name belongs to a key that is renamed too, by that name. One folder must contain the other."""
    if not (source.startswith(target) or target.startswith(source)):
        return {}
    revision = await planner.begin(target)
    taken, moved = (RangeReader(planner.channel, prefix, revision, keys_only=True) for prefix in (target, source))
    async with aclosing(side_by_side(taken, moved)) as sides:
        return {
            both.left.key: both.right.key
            async for both in sides
            if both.left is not None and both.right is not None and both.left.key.startswith(source)
        }


async def _move(planner: Planner, pair: KeyValue, name: bytes, waiting: dict[bytes, bytes]) -> None:
    """Give a key a free name. The key that waits for its old name moves in the same transaction, and so on."""
    chain = [KeyDifference(name, None, pair)]
    while pair.key in waiting and (planner.leases.live or not pair.lease):
        (follower,) = (await read_keys(planner.channel, [waiting.pop(pair.key)], planner.plan.revision)).values()
        if follower.lease and not planner.leases.live:
            planner.plan.omit(follower.key, OmissionReason.LIVE_LEASE)
            break
        chain.append(KeyDifference(pair.key, pair, follower))
        pair = follower
    await _set_together(planner, *chain, KeyDifference(pair.key, pair, None))


async def _set_together(planner: Planner, *differences: KeyDifference) -> None:
    """Set several keys to the ``right`` sides of their differences, all or none. The keys include their prefixes.

    So a key that moves is never under both names, or under neither.
    """
    reasons, changes = [], []
    for difference in differences:
        # A key that moves to a name which another key leaves keeps its own lease, as if the name were free.
        now = None if len(differences) > 1 and difference.right is not None else difference.left
        decision = await planner.decide(difference.key, now, difference.right, is_own_lease=True)
        if isinstance(decision, PlannedChange):
            changes.append(decision if now is difference.left else replace(decision, before=difference.left))
        elif decision is not None:
            reasons.append(decision)
    if reasons:
        existing = [difference.key for difference in differences if difference.left is not None]
        _omit_all(planner, existing or [differences[0].key], reasons[0])
    elif changes:
        planner.add(*changes)


async def _current(planner: Planner, keys: Sequence[bytes]) -> AsyncGenerator[Found]:
    """Read each key at the plan's revision. If there is none yet, reading the first permitted key chooses it."""
    first = 0
    while not planner.plan.revision and first < len(keys):
        try:
            await planner.begin(keys[first])
        except PermissionDeniedError:
            planner.probe.forbid(keys[first])
            first += 1
            yield OmissionReason.FORBIDDEN
    async with aclosing(planner.probe.read(keys[first:], planner.plan.revision)) as pairs:
        async for pair in pairs:
            yield pair


async def _now_and_before(
    planner: Planner, receipt: PlanReceipt, keys: Sequence[bytes]
) -> AsyncGenerator[KeyDifference | None]:
    """Each key of a receipt, now on the left, and before the plan on the right; None if it must not be read."""
    async with (
        aclosing(_current(planner, keys)) as current,
        aclosing(planner.probe.read(keys, receipt.revision)) as former,
    ):
        for key in keys:
            now, then = await anext(current), await anext(former)
            if isinstance(now, OmissionReason) or isinstance(then, OmissionReason):
                yield None
            else:
                yield KeyDifference(key, now, None if key in receipt.created else then)


async def _named_sides(
    planner: Planner, target: bytes, source: bytes, revision: int, names: Sequence[bytes]
) -> AsyncGenerator[KeyDifference]:
    """Like :func:`_sides`. The keys that must not be read are noted as left out."""
    async with aclosing(_current(planner, [target + name for name in names])) as current:
        skipped = 0
        here = await anext(current, None)
        while isinstance(here, OmissionReason):  # The revision may not be known yet.
            planner.plan.omit(target + names[skipped], here)
            skipped += 1
            here = await anext(current, None)
        rest = names[skipped:]
        originals = planner.probe.read([source + name for name in rest], revision or planner.plan.revision)
        async with aclosing(originals):
            for name in rest:
                there = await anext(originals)
                if isinstance(here, OmissionReason):
                    planner.plan.omit(target + name, here)
                elif isinstance(there, OmissionReason):
                    planner.plan.omit(source + name, there)
                else:
                    yield KeyDifference(name, here, there)
                here = await anext(current, None)


async def _sides(
    planner: Planner, target: bytes, source: bytes, revision: int, selection: KeySelection
) -> AsyncGenerator[KeyDifference]:
    """The selected keys without their prefixes, each with two sides.

    The left side is the key below ``target`` now. The right side is the key below ``source`` at ``revision``, or now if
    that is 0.
    """
    if selection.names is not None:
        names = sorted(set(selection.names))
        async with aclosing(_named_sides(planner, target, source, revision, names)) as keys:
            async for difference in keys:
                if selection.accepts(difference):
                    yield difference
                await planner.advance(len(names))
        return
    channel, now = planner.channel, await planner.begin(target)
    left, right = RangeReader(channel, target, now), RangeReader(channel, source, revision or now)
    async with aclosing(side_by_side(left, right)) as keys:
        async for difference in keys:
            if selection.accepts(difference):
                yield difference
            await planner.advance(max(left.count, right.count))
