"""A catalog's copy of the service keys, including those that it keeps although an outage has deleted them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from twistedkv.client.discovery.instances import Instance, log_malformed
from twistedkv.client.discovery.outages import Outage, OutageDetector
from twistedkv.client.discovery.statuses import Entry, HealthReport, Maintenance, Status, parse_entry, statuses_of
from twistedkv.pb.kv_pb2 import KeyValue


class InstanceIdentity(NamedTuple):
    """Identifies the instance to which a key belongs."""

    service: str
    address: str


@dataclass(frozen=True, slots=True)
class _Known:
    entry: Entry
    value: bytes
    lease: int
    revision: int
    unaffected_by: Outage | None  # If the key is deleted because of this outage, it is not kept.

    @property
    def identity(self) -> InstanceIdentity:
        named = self.entry.instance if isinstance(self.entry, HealthReport) else self.entry
        return InstanceIdentity(named.service, named.address)


class CatalogEntries:
    """The service keys that a catalog knows. The cost of a change does not depend on the number of instances.

    A key that is deleted during an outage or its grace period is kept until it is put again or that period ends, unless

    - it has no lease, so it has not expired;
    - its instance has said that it fails or leaves, or is in maintenance;
    - it is new since the outage began, or has got a new lease since the outage ended.
    """

    def __init__(self, outages: OutageDetector) -> None:
        self._outages = outages
        self._known: dict[bytes, _Known] = {}
        self._by_identity: dict[InstanceIdentity, dict[bytes, Entry]] = {}
        # The known keys that have been deleted, with the outage because of which each is kept.
        self._kept: dict[bytes, Outage] = {}
        self._changed: set[InstanceIdentity] = set()

    @property
    def kept_instances(self) -> int:
        """The number of deleted instances that are kept for a grace period."""
        return sum(isinstance(self._known[key].entry, Instance) for key in self._kept)

    def put(self, pair: KeyValue) -> None:
        """Apply the put of a key."""
        key, before = pair.key, self._known.get(pair.key)
        if before and key not in self._kept and (before.value, before.lease) == (pair.value, pair.lease):
            return
        self._remove(key)
        try:
            entry = parse_entry(key, pair.value)
        except ValueError as error:
            log_malformed(key, error)
            return
        unaffected_by = self._unaffected_by(pair, before)
        known = self._known[key] = _Known(entry, pair.value, pair.lease, pair.mod_revision, unaffected_by)
        self._by_identity.setdefault(known.identity, {})[key] = entry
        self._changed.add(known.identity)
        self._drop_if_withdrawn(known.identity)

    def delete(self, key: bytes) -> None:
        """Apply the deletion of a key."""
        outage = self._outages.outage
        if key not in self._known or key in self._kept:
            return
        if outage is not None and self._deserves_grace(self._known[key], outage):
            self._kept[key] = outage
            self._drop_if_withdrawn(self._known[key].identity)
        else:
            self._remove(key)

    def replace(self, pairs: Sequence[KeyValue]) -> None:
        """Replace all entries, after all keys were read again."""
        for pair in pairs:
            self.put(pair)
        for key in self._known.keys() - {pair.key for pair in pairs}:
            self.delete(key)

    def expire(self) -> None:
        """Drop the keys whose grace period has ended."""
        for key, outage in list(self._kept.items()):
            if outage.grace_ends_s <= self._outages.connected_s:
                self._remove(key)

    def spared(self, read_at: int) -> dict[bytes, Instance]:
        """Return the instances that a reader should count even if their keys were missing at revision ``read_at``.

        These are the instances that are kept, would be kept if their keys were deleted now, or were put afterwards.
        """
        outage = self._outages.outage
        if outage is None and not self._kept:
            return {}
        return {
            key: known.entry
            for key, known in self._known.items()
            if isinstance(known.entry, Instance)
            and (
                key in self._kept
                or known.revision > read_at
                or (outage is not None and self._deserves_grace(known, outage))
            )
        }

    def take_changes(self) -> dict[InstanceIdentity, Status | None]:
        """The status of each instance whose keys have changed since the last call; None if it is gone."""
        changed, self._changed = self._changed, set()
        return {identity: next(iter(statuses_of(self._by_identity.get(identity, {}))), None) for identity in changed}

    def _unaffected_by(self, pair: KeyValue, before: _Known | None) -> Outage | None:
        outage = self._outages.outage
        if outage is None:
            return None
        if before is None:  # Otherwise an instance that has come and gone during the outage would appear.
            return outage
        is_afterwards = outage.last_revision is not None and pair.mod_revision > outage.last_revision
        return outage if is_afterwards and pair.lease != before.lease else before.unaffected_by

    @staticmethod
    def _deserves_grace(known: _Known, outage: Outage) -> bool:
        is_leaving = isinstance(known.entry, HealthReport) and known.entry.is_leaving
        return bool(known.lease) and known.unaffected_by is not outage and not is_leaving

    def _drop_if_withdrawn(self, identity: InstanceIdentity) -> None:
        entries = self._by_identity[identity]
        kept = [key for key, entry in entries.items() if key in self._kept and isinstance(entry, Instance)]
        if kept and any(map(_withdraws, entries.values())):
            for key in kept:
                self._remove(key)

    def _remove(self, key: bytes) -> None:
        known = self._known.pop(key, None)
        if known is None:
            return
        self._kept.pop(key, None)
        self._changed.add(known.identity)
        del self._by_identity[known.identity][key]
        if not self._by_identity[known.identity]:
            del self._by_identity[known.identity]


def _withdraws(entry: Entry) -> bool:
    """Whether an entry says that its instance must get no requests."""
    if isinstance(entry, HealthReport):
        return entry.is_leaving or not all(check.is_passing for check in entry.checks)
    return isinstance(entry, Maintenance)
