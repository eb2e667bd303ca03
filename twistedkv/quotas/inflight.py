"""Reserves room in the quotas of prefixes for writes, from their proposal until their answer.

Without it, a thousand writes that arrive together would all find the same room free. Several writes of one key need its
room only once, so clients that race to create the last key that fits all get their transaction's own answer.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from twistedkv.quotas.growth import NOTHING, PrefixSize, growth_of_key
from twistedkv.scheduling.fairness import Client
from twistedkv.server.core.writequeues import has_ended
from twistedkv.server.waiters import Waiter
from twistedkv.state.keyset import KeySet
from twistedkv.storage.mvcc.store import Store

Puts = Sequence[tuple[bytes, int]]
"""Keys, each with the length of its new value."""


class WriteWaiter(Waiter[bytes], Protocol):
    """Takes the answer to a client's write, as a call does."""

    def reply_parts(self, parts: list[bytes]) -> None:
        """The write was applied, and has a large response."""


@dataclass(eq=False, slots=True)
class _PendingPuts:
    value_bytes: list[int] = field(default_factory=list)  # The length of the value of each put in flight.
    reserved: PrefixSize = NOTHING  # What the largest of these puts would add.


class InFlight:
    """The writes to limited prefixes that wait for their answer.

    Args:
        prefixes_of: returns the prefixes with a quota that a key has.

    Attributes:
        reserved: the reserved room by prefix; a prefix may be missing if nothing is reserved for it.
        spent: the keys whose deletion or shortening makes the room for one of these writes.
    """

    def __init__(self, store: Store, prefixes_of: Callable[[bytes], Sequence[bytes]]) -> None:
        self.reserved: dict[bytes, PrefixSize] = {}
        self.spent = KeySet()
        self._store = store
        self._prefixes_of = prefixes_of
        self._keys: dict[bytes, _PendingPuts] = {}

    def reserved_for(self, key: bytes) -> PrefixSize:
        """The room that is reserved for one key."""
        pending = self._keys.get(key)
        return NOTHING if pending is None else pending.reserved

    def add(self, puts: Puts, spent: KeySet | None) -> None:
        """Reserve room for a write. ``spent`` must not overlap that of another write."""
        for key, value_bytes in puts:
            pending = self._keys.get(key)
            if pending is None:
                pending = self._keys[key] = _PendingPuts()
            pending.value_bytes.append(value_bytes)
            self._update(key, pending)
        if spent is not None:
            self.spent.update(spent)

    def remove(self, puts: Puts, spent: KeySet | None) -> None:
        """Undo :meth:`add`, because the write was applied or has failed."""
        for key, value_bytes in puts:
            pending = self._keys[key]
            pending.value_bytes.remove(value_bytes)
            self._update(key, pending)
            if not pending.value_bytes:
                del self._keys[key]
        if spent is not None:
            self.spent.subtract(spent)

    def prefixes_changed(self) -> None:
        """Add up the reserved room again."""
        self.reserved.clear()
        for key, pending in self._keys.items():
            self._count(key, pending.reserved)

    def keys_deleted(self) -> None:
        """Measure the writes again, because one that would have replaced a key may now create it."""
        for key, pending in self._keys.items():
            self._update(key, pending)

    def _update(self, key: bytes, pending: _PendingPuts) -> None:
        needed = growth_of_key(self._store.index, key, max(pending.value_bytes)) if pending.value_bytes else NOTHING
        if needed.size_bytes < 0:
            needed = NOTHING
        if needed != pending.reserved:
            self._count(key, needed.minus(pending.reserved))
            pending.reserved = needed

    def _count(self, key: bytes, change: PrefixSize) -> None:
        for prefix in self._prefixes_of(key):
            self.reserved[prefix] = change.plus(self.reserved.get(prefix, NOTHING))


@dataclass(eq=False, slots=True)
class WriteReservation:
    """Holds a write's reserved room: it waits for the proposal in place of ``waiter``, and passes the answer on.

    The answer releases the room. A write whose client has gone is still applied, so it keeps its room until then.
    """

    in_flight: InFlight
    puts: Puts
    spent: KeySet | None
    waiter: WriteWaiter
    client: Client

    @property
    def done(self) -> bool:
        """See :func:`~twistedkv.server.core.writequeues.has_ended`."""
        return has_ended(self.waiter)

    @property
    def is_cancelled(self) -> bool:
        """See :class:`~twistedkv.server.waiters.Waiter`."""
        return self.waiter.is_cancelled

    def reply(self, message: bytes, /) -> None:
        """The write was applied."""
        self.in_flight.remove(self.puts, self.spent)
        self.waiter.reply(message)

    def reply_parts(self, parts: list[bytes]) -> None:
        """The write was applied, and has a large response."""
        self.in_flight.remove(self.puts, self.spent)
        self.waiter.reply_parts(parts)

    def fail(self, error: BaseException) -> None:
        """The write was rejected, or its outcome is unknown."""
        self.in_flight.remove(self.puts, self.spent)
        self.waiter.fail(error)
