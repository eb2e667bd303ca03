"""Refuses puts and transactions that would take a prefix beyond its quota.

The use of a prefix comes from the key index, so there is no count of its own that could go wrong. The check knows what
this member has applied, and what it has in flight. It cannot know what other members have in flight.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from twisted.logger import Logger

from twistedkv.errors import KVError, QuotaExceededError
from twistedkv.gocompat.sizes import size_text
from twistedkv.gocompat.words import quote
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.quotas_pb2 import Quota, Use
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.protocols.rpc import Call
from twistedkv.quotas.growth import NOTHING, GrowthEstimator, PrefixSize, puts_in, size_of_range
from twistedkv.quotas.inflight import InFlight, Puts, WriteReservation, WriteWaiter
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.state.apply import Applier
from twistedkv.state.keyset import KeySet
from twistedkv.state.operations import Transaction
from twistedkv.text.plurals import counted

LOG_INTERVAL_S: Final = 60.0  # The minimum time between two log lines about one prefix.

_NO_LIMIT: Final = 1 << 64

_log = Logger()


@dataclass(eq=False, slots=True)
class _Limit:
    """The quota of a prefix, and what this member knows about its use."""

    prefix: bytes
    allowed: PrefixSize = NOTHING
    only_warns: bool = False
    prefixes: tuple[bytes, ...] = ()  # This prefix, and the shorter prefixes with a quota that it begins with.
    counted: PrefixSize = NOTHING
    counted_revision: int = 0  # The revision at which the prefix was counted; 0 until then.
    put_before: PrefixSize = NOTHING  # The total of this member's puts at that revision.
    refused: int = 0
    warned: int = 0
    logged_s: float | None = None


class _Excess(NamedTuple):
    """A limit that a write would exceed."""

    limit: _Limit
    field: int  # The index of the exceeded field in PrefixSize.
    reserved: int
    added: int


@dataclass(kw_only=True, eq=False)
class PrefixLimits:
    """Enforces the quotas of prefixes, from :meth:`start` to :meth:`stop`.

    Attributes:
        has_quotas: if false, writes need not go through :meth:`admit`.
        totals: the requests that were refused and warned, also by quotas that no longer exist.
    """

    applier: Applier
    reads: ReadIndexQueue
    monotonic_s: Callable[[], float]

    def __post_init__(self) -> None:
        self.has_quotas = False
        self.totals = Use()
        self._limits: dict[bytes, _Limit] = {}
        self._sorted: list[bytes] = []  # The prefixes of the limits, in order.
        self._in_flight = InFlight(self.applier.store, self._prefixes_of)
        self._deletes = 0  # The number of deletions that had been applied when the writes in flight were last measured.

    def start(self) -> None:
        """Start following the quotas."""
        self.applier.quotas.on_changed.append(self._quotas_changed)
        self._quotas_changed()

    def stop(self) -> None:
        """Stop following the quotas."""
        if self._quotas_changed in self.applier.quotas.on_changed:
            self.applier.quotas.on_changed.remove(self._quotas_changed)

    def use_of(self, prefix: bytes) -> Use:
        """What a prefix uses, whether it has a quota or not."""
        limit = self._limits.get(prefix) or _Limit(prefix)
        size_bytes, keys = self._count(limit)
        return Use(size_bytes=size_bytes, keys=keys, refused=limit.refused, warned=limit.warned)

    def admit(
        self,
        call: Call,
        request: PutRequest | Transaction,
        waiter: WriteWaiter,
        propose: Callable[[WriteWaiter], None],
        *,
        is_current: bool = False,
    ) -> None:
        """Call ``propose`` with a waiter that stands for ``waiter``, now or later, or else fail ``call``.

        The request must be valid, and the caller must be permitted to make it: otherwise the caller would learn about
        quotas, and take the room of others.

        Args:
            is_current: whether this member has applied all writes that were acknowledged before the call.
        """
        puts = [(put.key, len(put.value)) for put in puts_in((request,)) if self._prefixes_of(put.key)]
        if not puts:
            propose(waiter)
            return
        deletes = self.applier.executor.counts.deletes
        if deletes != self._deletes:
            self._deletes = deletes
            self._in_flight.keys_deleted()
        tight = self._tight_prefixes(puts)
        excesses, spent = self._measure(request, tight) if tight else ((), None)
        refusal = next((excess for excess in excesses if not excess.limit.only_warns), None) if excesses else None
        if refusal is None:
            if excesses:
                self.totals.warned += 1
            for excess in excesses:
                excess.limit.warned += 1
                self._log_excess(excess)
            self._in_flight.add(puts, spent)
            propose(WriteReservation(self._in_flight, puts, spent, waiter, call.client))
        elif is_current:
            self._refuse(call, refusal)
        else:  # The client may have made room, or raised the limit, at a member that is ahead of this one.
            again = partial(self.admit, call, request, waiter, propose, is_current=True)
            decide = partial(self._refuse_or_retry, call, refusal, self.applier.applied_index, again)
            self.reads.when_readable(decide, call.fail)

    def _refuse_or_retry(self, call: Call, refusal: _Excess, checked_index: int, again: Callable[[], None]) -> None:
        if call.done:
            return
        if self.applier.applied_index == checked_index:  # Measuring a large transaction again would take long.
            self._refuse(call, refusal)
        else:
            again()

    def _refuse(self, call: Call, excess: _Excess) -> None:
        excess.limit.refused += 1
        self.totals.refused += 1
        self._log_excess(excess)
        call.fail(self._error_for(call, excess))

    # --- the prefixes --------------------------------------------------------------------------------

    def _quotas_changed(self) -> None:
        """Load the quotas. This is also called after a snapshot has replaced the keys, so it forgets all counts."""
        before, self._limits = self._limits, {}
        outer: tuple[bytes, ...] = ()
        for quota in self.applier.quotas.all():
            if quota.HasField("prefix"):
                prefix = quota.prefix
                limit = self._limits[prefix] = before.get(prefix) or _Limit(prefix)
                limit.allowed, limit.only_warns, limit.counted_revision = _allowed_by(quota), quota.warn, 0
                limit.prefixes = outer = (prefix, *filter(prefix.startswith, outer))
        self._sorted = list(self._limits)
        self.has_quotas = bool(self._limits)
        self._in_flight.prefixes_changed()

    def _prefixes_of(self, key: bytes) -> tuple[bytes, ...]:
        """The prefixes of ``key`` that have a quota, the longest first.

        All of them are also prefixes of the last limited prefix that does not sort after the key.
        """
        at = bisect_right(self._sorted, key)
        prefixes = self._limits[self._sorted[at - 1]].prefixes if at else ()
        return prefixes if prefixes and key.startswith(prefixes[0]) else tuple(filter(key.startswith, prefixes))

    def _count(self, limit: _Limit) -> PrefixSize:
        """The exact use. It takes a step for each chunk of the prefix, about 50 µs for a million keys."""
        store, counts = self.applier.store, self.applier.executor.counts
        if limit.counted_revision != store.revision:
            limit.counted = size_of_range(store.index, *prefix_range(limit.prefix))
            limit.counted_revision, limit.put_before = store.revision, PrefixSize(counts.put_bytes, counts.puts)
        return limit.counted

    # --- checking ------------------------------------------------------------------------------------

    def _tight_prefixes(self, puts: Puts) -> set[bytes]:
        """The prefixes that would be beyond their limits if all these puts created keys."""
        added: dict[bytes, PrefixSize] = {}
        for key, value_bytes in puts:
            size = PrefixSize(len(key) + value_bytes, 1)
            for prefix in self._prefixes_of(key):
                added[prefix] = size.plus(added[prefix]) if prefix in added else size
        return {prefix for prefix, size in added.items() if not self._has_room(self._limits[prefix], size)}

    def _has_room(self, limit: _Limit, added: PrefixSize) -> bool:
        """Whether a prefix has room for ``added``.

        The prefix is only counted again if it would be full had it received every put since it was last counted.
        """
        counts, reserved = self.applier.executor.counts, self._in_flight.reserved.get(limit.prefix, NOTHING)
        spare_bytes = limit.allowed.size_bytes - reserved.size_bytes - added.size_bytes
        spare_keys = limit.allowed.keys - reserved.keys - added.keys
        if (
            limit.counted_revision
            and limit.counted.size_bytes + counts.put_bytes - limit.put_before.size_bytes <= spare_bytes
            and limit.counted.keys + counts.puts - limit.put_before.keys <= spare_keys
        ):
            return True
        use = self._count(limit)
        return use.size_bytes <= spare_bytes and use.keys <= spare_keys

    def _measure(self, request: PutRequest | Transaction, tight: set[bytes]) -> tuple[Sequence[_Excess], KeySet | None]:
        """The limits that a write would exceed, one for each prefix; and the keys that make room for it."""
        in_flight = self._in_flight
        measure = partial(
            GrowthEstimator,
            index=self.applier.store.index,
            prefixes=tight,
            prefixes_of=self._prefixes_of,
            spent=in_flight.spent,
        )
        growth = measure()
        growing = {prefix: size for prefix, size in growth.of((request,)).items() if max(size) > 0}
        has_reserved = any(in_flight.reserved.get(prefix, NOTHING) != NOTHING for prefix in growing)
        unreserved = measure(reserved_for=in_flight.reserved_for).of((request,)) if has_reserved else growing
        excesses = []
        for prefix, size in growing.items():
            limit = self._limits[prefix]
            use, reserved = self._count(limit), in_flight.reserved.get(prefix, NOTHING)
            for field, added in enumerate(size):
                if added > 0 and use[field] + reserved[field] + unreserved[prefix][field] > limit.allowed[field]:
                    excesses.append(_Excess(limit, field, reserved[field], added))
                    break
        return excesses, growth.freed if growth.needs_room else None

    # --- reporting -----------------------------------------------------------------------------------

    def _error_for(self, call: Call, excess: _Excess) -> KVError:
        """The error for a refused write. As in Quotas.List, only a reader of the whole prefix learns quota and use."""
        try:
            self.applier.auth.check_read(call.caller, *prefix_range(excess.limit.prefix))
        except KVError:
            what = "bytes" if PrefixSize._fields[excess.field] == "size_bytes" else "keys"
            return QuotaExceededError(f"a prefix that this request writes to has no room for more {what}")
        return QuotaExceededError(_described(excess))

    def _log_excess(self, excess: _Excess) -> None:
        limit, now_s = excess.limit, self.monotonic_s()
        if limit.logged_s is None or now_s - limit.logged_s >= LOG_INTERVAL_S:
            limit.logged_s = now_s
            _log.warn(
                "{action} a write beyond its quota ({count} so far): {reason}",
                action="allowing" if limit.only_warns else "refusing",
                count=limit.warned if limit.only_warns else limit.refused,
                reason=_described(excess),
            )


def _allowed_by(quota: Quota) -> PrefixSize:
    return PrefixSize(
        quota.size_bytes if quota.HasField("size_bytes") else _NO_LIMIT,
        quota.keys if quota.HasField("keys") else _NO_LIMIT,
    )


def _described(excess: _Excess) -> str:
    limit, field = excess.limit, excess.field
    text = size_text if PrefixSize._fields[field] == "size_bytes" else partial(counted, noun="key")
    in_flight = f", writes in progress add {text(excess.reserved)}," if excess.reserved else ","
    # Sizes are rounded, which could hide the excess.
    over = limit.counted[field] + excess.reserved + excess.added - limit.allowed[field]
    too_much = f" ({text(over)} too much)" if text is size_text else ""
    return (
        f"the prefix {quote(limit.prefix)} is limited to {text(limit.allowed[field])}; "
        f"it has {text(limit.counted[field])}{in_flight} and this write would add {text(excess.added)}{too_much}"
    )
