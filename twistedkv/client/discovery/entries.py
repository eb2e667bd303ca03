"""A catalog's copy of the service keys, including those that it keeps although an outage has deleted them."""

from collections.abc import Sequence
from dataclasses import dataclass

from twistedkv.client.discovery.instances import Instance, InstanceIdentity, log_malformed
from twistedkv.client.discovery.nodes import NODES, parse_node_report
from twistedkv.client.discovery.outages import Outage, OutageDetector
from twistedkv.client.discovery.statuses import Entry, HealthReport, Maintenance, Status, parse_entry, statuses_of
from twistedkv.pb.kv_pb2 import KeyValue


@dataclass(frozen=True, slots=True)
class _Known:
    entry: Entry
    value: bytes
    lease: int
    revision: int
    # The key or its lease is too new to expire because of this outage, so its deletion gets no grace period.
    unaffected_by: Outage | None


class CatalogEntries:
    """The service keys that a catalog knows. The cost of a change does not depend on the number of instances.

    A key that is deleted during an outage or its grace period is kept until it is put again or that period ends, unless

    - it has no lease or is a retained report, so it has not expired because of the outage;
    - its instance has said that it fails or leaves, or is in maintenance;
    - it is new since the outage began, or has got a new lease since the outage ended.
    """

    def __init__(self, outages: OutageDetector) -> None:
        self._outages = outages
        self._known: dict[bytes, _Known] = {}
        # The entries of each instance, grouped by the instance's identity without its node.
        self._by_address: dict[InstanceIdentity, dict[InstanceIdentity, dict[bytes, Entry]]] = {}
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
            entry = (parse_node_report if key.startswith(NODES) else parse_entry)(key, pair.value)
        except ValueError as error:
            log_malformed(key, error)
            return
        unaffected_by = self._unaffected_by(pair, before)
        self._known[key] = _Known(entry, pair.value, pair.lease, pair.mod_revision, unaffected_by)
        self._by_address.setdefault(entry.identity.without_node, {}).setdefault(entry.identity, {})[key] = entry
        for identity in self._affected_by(entry):
            self._changed.add(identity)
            self._drop_if_withdrawn(identity)

    def delete(self, key: bytes) -> None:
        """Apply the deletion of a key."""
        outage = self._outages.outage
        if key not in self._known or key in self._kept:
            return
        if outage is not None and self._deserves_grace(self._known[key], outage):
            self._kept[key] = outage
            self._drop_if_withdrawn(self._known[key].entry.identity)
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
        return {identity: self._status(identity) for identity in changed}

    def _status(self, identity: InstanceIdentity) -> Status | None:
        status = next(
            (each for each in statuses_of(self._entries_of(identity)) if each.instance.identity == identity), None
        )
        if status is not None and not status.is_registered and not identity.node:
            return (
                status if len(self._by_address[identity]) == 1 else None
            )  # Otherwise the others show the maintenance.
        return status

    def _entries_of(self, identity: InstanceIdentity) -> dict[bytes, Entry]:
        """The entries of an instance, with the maintenance of its address."""
        at_address = self._by_address.get(identity.without_node, {})
        general = at_address.get(identity.without_node, {})
        disabling = {key: entry for key, entry in general.items() if isinstance(entry, Maintenance)}
        return at_address.get(identity, {}) | disabling

    def _affected_by(self, entry: Entry) -> set[InstanceIdentity]:
        """The identities whose status depends on a known entry."""
        address = entry.identity.without_node
        is_general = isinstance(entry, Maintenance) and not entry.node
        return set(self._by_address[address]) if is_general else {entry.identity, address}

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
        is_exempt = isinstance(known.entry, HealthReport) and (known.entry.is_leaving or known.entry.is_retained)
        return bool(known.lease) and known.unaffected_by is not outage and not is_exempt

    def _drop_if_withdrawn(self, identity: InstanceIdentity) -> None:
        entries = self._entries_of(identity)
        kept = [key for key, entry in entries.items() if key in self._kept and isinstance(entry, Instance)]
        if kept and any(map(_withdraws, entries.values())):
            for key in kept:
                self._remove(key)

    def _remove(self, key: bytes) -> None:
        known = self._known.pop(key, None)
        if known is None:
            return
        self._kept.pop(key, None)
        self._changed |= self._affected_by(known.entry)
        identity = known.entry.identity
        at_address = self._by_address[identity.without_node]
        del at_address[identity][key]
        if not at_address[identity]:
            del at_address[identity]
        if not at_address:
            del self._by_address[identity.without_node]


def _withdraws(entry: Entry) -> bool:
    """Whether an entry says that its instance must get no requests."""
    if isinstance(entry, HealthReport):
        return not entry.is_retained and (entry.is_leaving or not all(check.is_passing for check in entry.checks))
    return isinstance(entry, Maintenance)
