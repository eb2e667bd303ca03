"""Checks a whole database, in one pass over its rows."""

from collections.abc import Callable, Mapping
from contextlib import closing
from typing import Final, NamedTuple, cast

from google.protobuf.message import DecodeError

from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.server.ids import META_CLUSTER, META_HISTORY, META_MEMBER
from twistedkv.server.integrity.faults import FaultCollector, RepairAction
from twistedkv.server.integrity.history import HistoryCheck
from twistedkv.server.integrity.records import check_records, number
from twistedkv.state.apply import META_APPLIED_INDEX, META_APPLIED_TERM, META_INSTALLED
from twistedkv.storage.backend import (
    MAX_MAIN,
    Backend,
    BackendError,
    Bucket,
    DamagedError,
    RevisionTime,
    TimedBackend,
    last_of,
    main_of,
)
from twistedkv.storage.encryption.database import EncryptedBackend, needed_keys
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.mvcc.consistency import check_last_row, check_live_keys, times_repair
from twistedkv.storage.mvcc.store import META_COMPACTED, META_REVISION
from twistedkv.storage.paging import scan_page
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.reader import SQLReader
from twistedkv.storage.wal.format import RecoveredLog, WALCorruptError

OnRevision = Callable[[int, int], None]  # It is called with the revision reached so far, and the last revision.

_ROWS_AT_A_TIME: Final = 1_000
_TIMES_AT_A_TIME: Final = 10_000


class DatabaseSummary(NamedTuple):
    """A summary of a database's content, as found by the integrity check."""

    keys: int
    rows: int  # There is one row for each change of a key that is still stored.
    revision: int
    size_bytes: int


def check_database(
    name: str, backend: Backend, faults: FaultCollector, progress: OnRevision, keyring: Keyring | None
) -> DatabaseSummary | None:
    """Check everything that a member relies on. Changes nothing.

    An SQL database is read in one transaction, so its member may be running. Others are locked meanwhile.

    Args:
        name: the name of the database, for errors.
        backend: a backend that is not open yet.

    Returns:
        None if the database is so badly corrupted that it cannot be read to the end.

    Raises:
        BackendError: the database cannot be opened, or has no data.
    """
    try:
        return _check_database(name, backend, faults, progress, keyring)
    except DamagedError as error:
        faults.add(RepairAction.REPLACE, str(error))
        return None


def _check_database(
    name: str, backend: Backend, faults: FaultCollector, progress: OnRevision, keyring: Keyring | None
) -> DatabaseSummary | None:
    if not isinstance(backend, SQLBackend):
        with closing(backend):
            backend.open()
            return _check_content(name, _decrypted(backend, keyring), backend.size().total, faults, progress)
    with backend.reading() as reader:
        for table in reader.missing_tables():
            faults.add(RepairAction.REPLACE, f"the table {table} is missing")
        for line in reader.missing_keys():
            faults.add(RepairAction.COMPLETE, line)
        if not faults.count:
            for line in reader.damage():
                faults.add(RepairAction.REPLACE, line)
        if faults.count:
            return None
        _check_wal(name, reader, faults, keyring)
        # Corruption ends a read, so what is wrong with the data is described first, from the rows as they are.
        content = _check_content(name, _decrypted(reader, keyring), reader.stored_bytes(), faults, progress)
        if not faults.count:
            reader.verify()
        _check_index(reader, faults)
        return content


def _decrypted(source: Backend | SQLReader, keyring: Keyring | None) -> Backend | SQLReader:
    if keyring is None:
        needed_keys(source.records(Bucket.META), None)
        return source
    decrypted = EncryptedBackend(source, keyring)
    decrypted.check_keys()
    return cast(Backend, decrypted)


def _check_content(
    name: str, source: Backend | SQLReader, size_bytes: int, faults: FaultCollector, progress: OnRevision
) -> DatabaseSummary:
    records = {bucket: source.records(bucket) for bucket in Bucket}
    meta = records[Bucket.META]
    rows = scan_page(source, 0, last_of(MAX_MAIN), _ROWS_AT_A_TIME).rows
    if not rows and not any(records.values()):
        raise BackendError(f"{name}: no member has its data here")
    check_records(records, faults)
    revision = number(meta, META_REVISION, 1)
    history = HistoryCheck(revision, number(meta, META_COMPACTED, -1), faults)
    while rows:
        history.add(rows)
        progress(main_of(rows[-1].revision), revision)
        rows = scan_page(source, rows[-1].revision + 1, last_of(MAX_MAIN), _ROWS_AT_A_TIME).rows
    history.finish(records[Bucket.LEASES])
    if getattr(source, "scan_times", None):
        _check_times(cast(TimedBackend, source), meta, faults)
    if not faults.count:  # After a fault, the cause is known already.
        check_live_keys(meta, revision, history.revision_sum)
        check_last_row(cast(Backend, source), meta)
    return DatabaseSummary(history.keys, history.rows, revision, size_bytes)


def _check_index(reader: SQLReader, faults: FaultCollector) -> None:
    gaps = reader.index_gaps()
    if gaps.missing:
        first = main_of(gaps.first_missing)
        faults.add(RepairAction.INDEX, f"key_revisions: missing rows: {gaps.missing:,}, the first for revision {first}")
    if gaps.surplus:
        faults.add(RepairAction.INDEX, f"key_revisions: rows that are not in revisions: {gaps.surplus:,}")
    # After another fault, the rows may be wrong rather than the index.
    if not faults.count and (wrong := reader.wrong_entries()):
        faults.add(RepairAction.INDEX, f"key_revisions: rows that differ from those in revisions: {wrong:,}")


def _check_wal(name: str, reader: SQLReader, faults: FaultCollector, keyring: Keyring | None) -> None:
    """Check the Raft log, if it is in the database: it must have all entries after the state in the other tables.

    Raises:
        BackendError: there is no such state yet.
    """
    try:
        wal = reader.wal(keyring)
    except WALCorruptError as error:
        faults.add(RepairAction.REPLACE, f"raft_log: row {error.offset}: {error.reason}")
        return
    if wal is None:
        if reader.has_lost_wal():
            faults.add(
                RepairAction.REPLACE,
                "raft_log: it is empty, although a member has used it; if that member has its log in files now, only "
                "drop this table and raft_log_owner",
            )
        return
    meta = reader.records(Bucket.META)
    if not meta and not wal.snapshot.index:  # The member was killed within its first second.
        raise BackendError(f"{name}: the member's data is only in its Raft log so far; start it, and check again")
    mismatch = log_mismatch(meta, wal)
    if mismatch is not None:
        faults.add(RepairAction.REPLACE, f"raft_log: {mismatch}")


def log_mismatch(meta: Mapping[bytes, bytes], wal: RecoveredLog) -> str | None:
    """Why a log does not continue the tables that have these records; None if it does."""
    applied, installed = (number(meta, mark, 0) for mark in (META_APPLIED_INDEX, META_INSTALLED))
    try:
        identity = Metadata.FromString(wal.metadata)
    except DecodeError:
        return "it does not name its member"
    owner = meta.get(META_MEMBER), meta.get(META_CLUSTER)
    if META_MEMBER in meta and owner != (b"%x" % identity.NodeID, b"%x" % identity.ClusterID):
        return f"it belongs to member {identity.NodeID:x}, and the other tables to another member"
    if meta.get(META_HISTORY, identity.History) != identity.History:
        return "it is from another restore or first start than the other tables"
    if applied == installed > wal.snapshot.index:
        return None  # A snapshot was just installed. The log notes that afterwards, if necessary at the next start.
    if not wal.snapshot.index <= applied <= wal.last_index:
        return f"it has entries {wal.snapshot.index + 1} to {wal.last_index}, but the other tables are at {applied}"
    position = applied - wal.snapshot.index
    term = wal.entries[position - 1].term if position else wal.snapshot.term
    if applied and term != number(meta, META_APPLIED_TERM, 0):
        return f"its entry {applied} has term {term}, which is not the term of that entry in the other tables"
    return None


def _check_times(source: SQLReader | TimedBackend, meta: Mapping[bytes, bytes], faults: FaultCollector) -> None:
    before = RevisionTime(0, 0)
    while times := source.scan_times(before.revision + 1, MAX_MAIN, _TIMES_AT_A_TIME):
        for time in times:
            if time.second <= before.second:
                text = f"revision_times: revision {time.revision} is not later than revision {before.revision}"
                faults.add(RepairAction.TIMES, text)
            before = time
    repair = times_repair(meta, before if before.revision else None)
    if repair is not None:
        faults.add(RepairAction.TIMES, f"revision_times: {repair.reason}")
