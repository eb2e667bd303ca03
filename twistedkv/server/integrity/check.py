"""Checks a whole database, in one pass over its rows."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import Final, NamedTuple, cast

from twistedkv.server.integrity.faults import Faults, Repair
from twistedkv.server.integrity.history import HistoryCheck
from twistedkv.server.integrity.records import check_records, number
from twistedkv.state.apply import META_APPLIED_INDEX, META_INSTALLED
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
from twistedkv.storage.mvcc.store import META_COMPACTED, META_REVISION
from twistedkv.storage.paging import scan_page
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.reader import SQLReader
from twistedkv.storage.wal.format import WALDamagedError

OnRevision = Callable[[int, int], None]  # called with the revision reached so far, and the last one

_ROWS_AT_A_TIME: Final = 1_000
_TIMES_AT_A_TIME: Final = 10_000


class Content(NamedTuple):
    """What a database holds."""

    keys: int
    rows: int  # one for each change of a key that is left
    revision: int
    size_bytes: int


def check_database(
    name: str, backend: Backend, faults: Faults, progress: OnRevision, keyring: Keyring | None
) -> Content | None:
    """Check everything that a member relies on. Changes nothing.

    An SQL database is read in one transaction, so its member may be running. Others are locked meanwhile.

    Args:
        name: of the database, for errors.
        backend: not open.

    Returns:
        None if the database is so damaged that it cannot be read to the end.

    Raises:
        BackendError: it cannot be opened, or has no data.
    """
    try:
        return _check_database(name, backend, faults, progress, keyring)
    except DamagedError as error:
        faults.add(Repair.REPLACE, str(error))
        return None


def _check_database(
    name: str, backend: Backend, faults: Faults, progress: OnRevision, keyring: Keyring | None
) -> Content | None:
    if not isinstance(backend, SQLBackend):
        with closing(backend):
            backend.open()
            return _check_content(name, _decrypted(backend, keyring), backend.size().total, faults, progress)
    with backend.reading() as reader:
        for table in reader.missing_tables():
            faults.add(Repair.REPLACE, f"the table {table} is missing")
        if not faults.count:
            for line in reader.damage():
                faults.add(Repair.REPLACE, line)
        if faults.count:
            return None
        _check_wal(name, reader, faults, keyring)
        # Damage ends a read, so what is wrong with the data is described first, from the rows as they are.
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
    name: str, source: Backend | SQLReader, size_bytes: int, faults: Faults, progress: OnRevision
) -> Content:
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
        _check_times(cast(TimedBackend, source), revision, faults)
    return Content(history.keys, history.rows, revision, size_bytes)


def _check_index(reader: SQLReader, faults: Faults) -> None:
    gaps = reader.index_gaps()
    if gaps.missing:
        first = main_of(gaps.first_missing)
        faults.add(Repair.INDEX, f"key_revisions: missing rows: {gaps.missing:,}, the first for revision {first}")
    if gaps.surplus:
        faults.add(Repair.INDEX, f"key_revisions: rows that are not in revisions: {gaps.surplus:,}")
    if not faults.count and (wrong := reader.wrong_entries()):  # otherwise the rows may be the ones that are wrong
        faults.add(Repair.INDEX, f"key_revisions: rows that differ from those in revisions: {wrong:,}")


def _check_wal(name: str, reader: SQLReader, faults: Faults, keyring: Keyring | None) -> None:
    """Check the Raft log, if it is in the database: it must have all entries after the state in the other tables.

    Raises:
        BackendError: there is no such state yet.
    """
    try:
        wal = reader.wal(keyring)
    except WALDamagedError as error:
        faults.add(Repair.REPLACE, f"raft_log: row {error.offset}: {error.reason}")
        return
    if wal is None:
        return
    meta = reader.records(Bucket.META)
    if not meta and not wal.snapshot.index:  # the member was killed within its first second
        raise BackendError(f"{name}: the member's data is only in its Raft log so far; start it, and check again")
    applied, installed = (number(meta, mark, 0) for mark in (META_APPLIED_INDEX, META_INSTALLED))
    if wal.snapshot.index <= applied <= wal.last_index:
        return
    if applied == installed > wal.last_index:
        return  # a snapshot was just installed; the log notes that afterwards, if necessary at the next start
    first, last = wal.snapshot.index + 1, wal.last_index
    faults.add(Repair.REPLACE, f"raft_log: it has entries {first} to {last}, but the other tables are at {applied}")


def _check_times(source: SQLReader | TimedBackend, last: int, faults: Faults) -> None:
    before = RevisionTime(0, 0)
    while times := source.scan_times(before.revision + 1, MAX_MAIN, _TIMES_AT_A_TIME):
        for time in times:
            if time.second <= before.second:
                text = f"revision_times: revision {time.revision} is not later than revision {before.revision}"
                faults.add(Repair.TIMES, text)
            before = time
    if before.revision > last:
        faults.add(Repair.TIMES, f"revision_times: revision {before.revision} has a time, but the last one is {last}")
