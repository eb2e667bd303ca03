"""Checks the history of all keys, row by row."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from twistedkv.server.integrity.faults import FaultCollector, RepairAction, shown
from twistedkv.storage.backend import SUB_BITS, RevisionRow, last_of, main_of


class _LiveKey(NamedTuple):
    version: int
    create_revision: int
    lease: int
    revision: int  # The packed revision.


class HistoryCheck:
    """Checks rows, which must be added in ascending order. Needs memory for all live keys, but not for their values.

    Up to the compact revision, rows may be missing. After it, every change must be there.

    Args:
        revision: the store's revision, up to which the rows must be complete.
        compacted: the compact revision; -1 if there was no compaction.
    """

    def __init__(self, revision: int, compacted: int, faults: FaultCollector) -> None:
        self.rows = 0  # The number of rows checked so far.
        self._revision = revision
        self._faults = faults
        self._border = last_of(max(compacted, 1))  # An empty store has revision 1.
        self._last = 0  # The packed revision of the last row.
        self._live: dict[bytes, _LiveKey] = {}

    @property
    def keys(self) -> int:
        """The number of keys that exist after the rows so far."""
        return len(self._live)

    @property
    def revision_sum(self) -> int:
        """See :attr:`~twistedkv.storage.mvcc.index.KeyIndex.revision_sum`."""
        return sum(key.revision for key in self._live.values())

    def add(self, rows: Iterable[RevisionRow]) -> None:
        """Check the next rows."""
        border, live = self._border, self._live
        for row in rows:
            packed, key, create_revision, version, lease, _, tombstone = row
            self.rows += 1
            self._check_order(packed)
            self._last = packed
            if not _is_well_formed(row):
                self._report_corrupt(row, "contradicts itself")
                continue
            if not key:
                continue  # A row without a key only raises the revision.
            before = live.get(key)
            if tombstone:
                if before is None and packed > border:
                    self._report_corrupt(row, "deletes a key that does not exist")
                live.pop(key, None)
                continue
            if before is not None:
                expected = before.version + 1, before.create_revision
            elif packed > border or version == 1:
                expected = 1, packed >> SUB_BITS
            else:
                expected = version, create_revision  # Earlier rows were compacted.
            if (version, create_revision) != expected:
                self._report_corrupt(
                    row,
                    f"has version {version} and create revision {create_revision} instead of {expected[0]} and "
                    f"{expected[1]}",
                )
            live[key] = _LiveKey(version, create_revision, lease, packed)

    def finish(self, leases: Mapping[bytes, bytes]) -> None:
        """Check what can only be known after the last row.

        Args:
            leases: the records of ``Bucket.LEASES``.
        """
        last = main_of(max(self._last, self._border))
        if last < self._revision:
            self._missing(last + 1, self._revision)
        elif main_of(self._last) > self._revision:
            self._faults.add(
                RepairAction.REPLACE,
                f"revisions: there are rows up to revision {main_of(self._last)}, but the last write ended at "
                f"{self._revision}",
            )
        granted = {int.from_bytes(key, "big", signed=True) for key in leases}
        for key, (_, _, lease, _) in self._live.items():
            if lease and lease not in granted:
                self._faults.add(RepairAction.LEASES, f"key {shown(key)} has lease {lease:x}, which does not exist")

    def _check_order(self, packed: int) -> None:
        main = packed >> SUB_BITS
        if packed <= self._last:
            self._faults.add(RepairAction.REPLACE, f"revisions: revision {main} comes after {main_of(self._last)}")
        elif packed > self._border:
            last = max(self._last, self._border)
            expected = (last >> SUB_BITS) + 1
            if main > expected:
                self._missing(expected, main - 1)
            if packed not in (last + 1, main << SUB_BITS):
                self._faults.add(RepairAction.REPLACE, f"revisions: revision {main} lacks some of its changes")

    def _missing(self, first: int, last: int) -> None:
        what = f"revision {first} is" if first == last else f"revisions {first} to {last} are"
        self._faults.add(RepairAction.REPLACE, f"revisions: {what} missing")

    def _report_corrupt(self, row: RevisionRow, what: str) -> None:
        self._faults.add(
            RepairAction.REPLACE, f"revisions: revision {main_of(row.revision)} of key {shown(row.key)} {what}"
        )


def _is_well_formed(row: RevisionRow) -> bool:
    packed, key, create_revision, version, lease, value, tombstone = row
    if tombstone or not key:
        return not (create_revision or version or lease or value) and bool(key) == bool(tombstone)
    return version >= 1 and 1 <= create_revision <= packed >> SUB_BITS
