"""Encrypts the values, their origins and the credentials in any backend.

The record ``META_ENCRYPTION`` lists the keys that the member's data may be encrypted with, and ``plain`` while some of
it may not be encrypted. A key is added in the transaction that first uses it. The other keys are removed only when no
data is encrypted with them any more. So after any crash, the record tells which keys a start needs, and whether a
change of the key has to be continued.

Each value is encrypted together with its *place* (see :mod:`twistedkv.storage.keyring`), so it cannot be moved to
another row or record.
"""

import pickle
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, Protocol, assert_never, runtime_checkable

from twistedkv.storage.backend import (
    MAX_MAIN,
    Backend,
    BackendError,
    Batch,
    Bucket,
    DamagedError,
    OriginRecord,
    RevisionRow,
    Size,
    last_of,
    main_of,
)
from twistedkv.storage.capabilities import OPTIONAL
from twistedkv.storage.columns import NODE
from twistedkv.storage.copying import batches_of
from twistedkv.storage.encryption.authority import reseal_authority
from twistedkv.storage.encryption.scratch import temporary_file
from twistedkv.storage.keyring import MARK, META_ENCRYPTION, OVERHEAD_BYTES, Keyring, MissingKeyError
from twistedkv.storage.lookups import FoundRow, FoundRows
from twistedkv.storage.optional import Exposes
from twistedkv.storage.origins import AuthoredBackend
from twistedkv.storage.paging import KeyColumns, Page, scan_page
from twistedkv.storage.previous import PreviousRow

PLAIN: Final = "plain"  # This stands for unencrypted data in a list of key IDs.
STEP_ROWS: Final = 500  # One transaction of a key change rewrites at most this many rows.
STEP_BYTES: Final = 1 << 20

_SEALED_BUCKETS: Final = (Bucket.AUTH, Bucket.AUTH_USERS, Bucket.AUTH_ROLES, Bucket.DIRECTORY, Bucket.DIRECTORY_EVENTS)

# During a key change, this record in Bucket.META has a packed revision. All records, and all rows up to that revision,
# are encrypted with the current key.
_PROGRESS: Final = b"encryption_progress"

# These records are in Bucket.CLUSTER. Earlier releases would serve ciphertext, but they refuse a feature level that
# they do not know. So an encrypted database has an unknown level, and stores the real one under another name.
_LEVEL: Final = b"twistedkvFeatureLevel"
_REAL_LEVEL: Final = b"encrypted_level"
_UNKNOWN_LEVEL: Final = b"1000000"

# The place of a row: a zero byte, revision, create revision, version and lease, followed by the key. The place of a
# record begins with a letter, so the two cannot be confused.
_ROW_PLACE: Final = struct.Struct(">xQQQq")

_Records = dict[tuple[Bucket, bytes], bytes | None]


@runtime_checkable
class RewritableBackend(Protocol):
    """A backend that can overwrite rows, so that the key is changed in short steps.

    The content of any other backend is replaced as a whole.
    """

    @property
    def newest(self) -> int:
        """The packed revision of the last row."""

    def overwrite(self, batch: Batch) -> None:
        """Write records, and rows and origins that exist, in one transaction. It is not repeated if it gets lost."""

    def erase(self, convert: Callable[[bytes], bytes]) -> bool:
        """Take one step in erasing deleted rows from the database's files. Returns whether none are left.

        If the database holds the CA's private key, that is first replaced by ``convert(key)``.
        """


class _Write(NamedTuple):
    """A write that has not succeeded yet."""

    batch: Batch  # The batch as the caller has passed it.
    sealed: Batch
    needed: list[str]  # The keys that the database needs after the write.


def encrypted(backend: Backend, keyring: Keyring | None) -> Backend:
    """Add encryption to a backend that is not open yet, if there is a keyring."""
    return backend if keyring is None else EncryptedBackend(backend, keyring)


def needed_keys(meta: Mapping[bytes, bytes], keyring: Keyring | None) -> list[str]:
    """The IDs of the keys that a database with these records needs, and PLAIN if it may have unencrypted values.

    Raises:
        MissingKeyError: the keyring lacks one of them.
    """
    needed = meta.get(META_ENCRYPTION, PLAIN.encode()).decode("latin-1").split()
    available = [] if keyring is None else keyring.ids
    for key_id in needed:
        if key_id != PLAIN and key_id not in available:
            raise MissingKeyError("the database", key_id, keyring)
    return needed


def open_rows(keyring: Keyring, allows_plain: bool, rows: Iterable[RevisionRow]) -> list[RevisionRow]:
    """Decrypt rows.

    Raises:
        DamagedError: a row is not as it was written.
    """
    new_row = tuple.__new__  # This is faster than the constructor, which is written in Python.
    opened = []
    for revision, key, created, version, lease, value, tombstone in rows:
        is_plain = tombstone or (allows_plain and not keyring.knows(value))
        if not is_plain:
            try:
                value = keyring.open(value, _ROW_PLACE.pack(revision, created, version, lease) + key)
            except (ValueError, struct.error) as error:
                raise DamagedError(f"the database is damaged at revision {main_of(revision)}: {error}") from None
        opened.append(new_row(RevisionRow, (revision, key, created, version, lease, value, tombstone)))
    return opened


class EncryptedBackend:
    """A :class:`Backend` that stores its data in another one, and has the same optional methods.

    It can also wrap the reader of a database, as long as only the reader's methods are called.

    Attributes:
        needed: see :func:`needed_keys`.
    """

    def __init__(self, inner: Any, keyring: Keyring) -> None:
        self.inner: Backend = inner
        self.keyring = keyring
        self.needed = [PLAIN]
        self._rewritable = inner if isinstance(inner, RewritableBackend) else None
        # The packed revision at which the present change of the key ends, because all later rows have the current key.
        # Without an end, new writes could keep the change from ever finishing.
        self._rewrite_end: int | None = None
        self._unfinished: _Write | None = None
        # Whether there were no rows when the database was opened. If so, all rows are encrypted.
        self._began_empty = False
        # Only declared names are passed on, so a new fast path of a backend cannot return ciphertext.
        # They are real attributes, because isinstance() with a protocol does not call __getattr__.
        for name, exposes in OPTIONAL.items():
            found = getattr(inner, name, None)
            if found is not None:
                setattr(self, name, self._wrapped(found, exposes))

    def open(self) -> None:
        """See :meth:`Backend.open`. Writes nothing."""
        self.inner.open()
        self.check_keys()

    def check_keys(self) -> None:
        """Read which keys the database needs.

        Raises:
            MissingKeyError: the keyring lacks one of them.
        """
        self._set_needed(needed_keys(self.inner.records(Bucket.META), self.keyring))
        self._began_empty = not self.inner.scan(0, last_of(MAX_MAIN), 1)

    def note_unused(self) -> None:
        """Declare that the database is new, so that the first start need not look for unencrypted data."""
        self._set_needed([self.keyring.current])

    def overstates_lengths(self) -> bool:
        """Whether some values may be plain, so that their stored lengths do not tell the real ones."""
        return PLAIN in self.needed and not self._began_empty

    def write(self, batch: Batch) -> None:
        # A backend recognizes a repeated batch by its identity, so it must get the same sealed batch again.
        if self._unfinished is None or self._unfinished.batch is not batch:
            self._unfinished = self._prepare(batch)
        self.inner.write(self._unfinished.sealed)
        self._set_needed(self._unfinished.needed)
        self._unfinished = None

    def replace(self, batches: Iterable[Batch]) -> None:
        # Data encrypted with the former keys is still in free pages, and in the WAL.
        needed = self._needed_with_current()
        is_emptied = True

        def sealed_batches() -> Iterator[Batch]:
            nonlocal is_emptied
            for batch in batches:
                is_emptied = False
                yield self._seal(batch)
            if not is_emptied:  # An emptied database must have no records at all.
                records = _key_records(needed)
                yield Batch(records={name: value for name, value in records.items() if value is not None})

        self.inner.replace(sealed_batches())
        self._set_needed([PLAIN] if is_emptied else needed)
        self._unfinished = None  # The write belongs to the replaced data, so the caller does not repeat it.

    def records(self, bucket: Bucket) -> dict[bytes, bytes]:
        found = self.inner.records(bucket)
        if bucket in _SEALED_BUCKETS:
            found = dict(found)
            for key, record in found.items():  # Replacing the records one by one frees each at once.
                found[key] = self._open_record(bucket, key, record)
        if bucket is Bucket.META:
            return {key: record for key, record in found.items() if key not in (META_ENCRYPTION, _PROGRESS)}
        if bucket is Bucket.CLUSTER and found.get(_LEVEL) == _UNKNOWN_LEVEL:
            del found[_LEVEL]
            if _REAL_LEVEL in found:
                found[_LEVEL] = found.pop(_REAL_LEVEL)
        return found

    def scan(self, first: int, last: int, limit: int) -> list[RevisionRow]:
        return self._open_rows(self.inner.scan(first, last, limit))

    def rows(self, revisions: Sequence[int]) -> list[RevisionRow]:
        return self._open_rows(self.inner.rows(revisions))

    def range_at(self, key: bytes, range_end: bytes | None, last: int) -> list[RevisionRow]:
        return self._open_rows(self.inner.range_at(key, range_end, last))

    def surviving(self, first: int, last: int, compacted: int, limit: int) -> list[RevisionRow]:
        return self._open_rows(self.inner.surviving(first, last, compacted, limit))

    def compact(self, compacted: int, after: int, limit: int) -> tuple[int, int]:
        return self.inner.compact(compacted, after, limit)

    def sync(self) -> None:
        self.inner.sync()

    def size(self) -> Size:
        return self.inner.size()

    def defragment(self) -> bool:
        return self.inner.defragment()

    def close(self) -> None:
        self.inner.close()

    # --- a change of the key: these three methods, in this order ------------------------------------------

    def rewrite_some(self) -> bool:
        """Encrypt the next records or rows with the current key, in one transaction. Returns whether all are done."""
        if self._unfinished is not None:
            raise BackendError("the database accepts no changes")
        self._record_current_key()
        # The progress is read again, because a server may lose the last steps, and a snapshot may replace everything.
        stored = self.inner.records(Bucket.META).get(_PROGRESS)
        progress = None if stored is None else int(stored)
        if self._rewritable is not None:
            return self._rewrite_step(self._rewritable, progress)
        if progress is None:
            self._rewrite_all()
        return True

    def erase_some(self) -> bool:
        """Take a step to remove from the files what was overwritten or deleted. Returns whether that is complete."""
        if self._rewritable is None:
            return bool(self.inner.defragment())
        return self._rewritable.erase(partial(reseal_authority, self.keyring))

    def forget_former_keys(self) -> None:
        """Record durably that only the current key is needed. Call :meth:`rewrite_some` right before."""
        needed = [self.keyring.current]
        batch = Batch(records=_key_records(needed))
        if self._rewritable is None:
            self.inner.write(batch)
        else:
            self._rewritable.overwrite(batch)  # If a server loses the rewrite steps, it must lose this write, too.
        self.inner.sync()
        self._set_needed(needed)

    def _record_current_key(self) -> None:
        """Make the current key the first of the needed ones, before any data is rewritten with it."""
        if self.needed != self._needed_with_current():
            write = self._prepare(Batch())
            self.inner.write(write.sealed)
            self._set_needed(write.needed)

    def _rewrite_step(self, database: RewritableBackend, progress: int | None) -> bool:
        """Rewrite the next rows, and in the first step all records. Returns whether no rows are left."""
        batch = Batch()
        if progress is None:
            for bucket in _SEALED_BUCKETS:
                batch.records.update({(bucket, key): record for key, record in self.records(bucket).items()})
        if self._rewrite_end is None:
            self._rewrite_end = database.newest
        first = 0 if progress is None else progress + 1
        page = scan_page(self.inner, first, self._rewrite_end, STEP_ROWS, STEP_BYTES)
        outdated = [row for row in page.rows if not row.tombstone and not self.keyring.is_current(row.value)]
        batch.rows = self._open_rows(outdated)
        done = page.rows[-1].revision if page.rows else progress or 0
        if isinstance(self.inner, AuthoredBackend):
            batch.origins = self._open_origins(self.inner.scan_origins(main_of(first), main_of(done), MAX_MAIN))
        batch.records[Bucket.META, _PROGRESS] = b"%d" % done
        database.overwrite(self._seal(batch))
        return not page.more

    def _rewrite_all(self) -> None:
        """Replace the whole content. It goes through a file, because a backend cannot be read while it is replaced."""
        with temporary_file(is_encrypted=True) as file:
            count = 0
            for batch in batches_of(self):
                pickle.dump(batch, file)
                count += 1
            file.seek(0)
            self.replace(pickle.load(file) for _ in range(count))
        self.inner.write(Batch(records={(Bucket.META, _PROGRESS): b"0"}))

    # --- writing ------------------------------------------------------------------------------------------

    def _needed_with_current(self) -> list[str]:
        """The keys that the database needs after a write, the current one first."""
        current = self.keyring.current
        return [current, *(key_id for key_id in self.needed if key_id != current)]

    def _set_needed(self, needed: list[str]) -> None:
        if needed != self.needed:
            self._rewrite_end = None  # Rows after the former end may have a key that is no longer the current one.
        self.needed = needed

    def _prepare(self, batch: Batch) -> _Write:
        """Encrypt a batch. If it is the first one with the current key, it also records that key."""
        sealed = self._seal(batch)
        needed = self._needed_with_current()
        if needed != self.needed:
            records = _key_records(needed)
            if self.needed == [PLAIN]:  # Encryption begins, so the unknown level replaces the real one.
                records[Bucket.CLUSTER, _REAL_LEVEL] = self.records(Bucket.CLUSTER).get(_LEVEL)
            sealed.records = {**records, **sealed.records}
        return _Write(batch, sealed, needed)

    def _seal(self, batch: Batch) -> Batch:
        records: _Records = {}
        for (bucket, key), record in batch.records.items():
            if record is not None and bucket in _SEALED_BUCKETS:
                record = self._seal_record(bucket, key, record)
            if bucket is Bucket.CLUSTER and key == _LEVEL:
                key = _REAL_LEVEL
            records[bucket, key] = record
        origins = [each._replace(data=self.keyring.seal(each.data, _origin_place(each))) for each in batch.origins]
        return Batch(self._seal_rows(batch.rows), records, batch.times, origins)

    def _seal_rows(self, rows: Iterable[RevisionRow]) -> list[RevisionRow]:
        seal = self.keyring.seal
        new_row = tuple.__new__  # This is faster than the constructor, which is written in Python.
        sealed = []
        for revision, key, created, version, lease, value, tombstone in rows:
            if not tombstone:
                value = seal(value, _ROW_PLACE.pack(revision, created, version, lease) + key)
            sealed.append(new_row(RevisionRow, (revision, key, created, version, lease, value, bool(tombstone))))
        return sealed

    def _seal_record(self, bucket: Bucket, key: bytes, record: bytes) -> bytes:
        head = _readable_head(bucket, record)
        return head + self.keyring.seal(record[len(head) :], _record_place(bucket, key, head))

    # --- reading ------------------------------------------------------------------------------------------

    def _wrapped(self, attribute: Any, exposes: Exposes) -> Any:
        """Wrap an optional method or attribute of the inner backend.

        Returns None if it cannot be used with encryption.
        """
        match exposes:
            case Exposes.NOTHING:
                return attribute
            case Exposes.PAGE:
                return partial(_converted, self._open_page, attribute)
            case Exposes.COLUMNS:
                return partial(_converted, self._correct_columns, attribute)
            case Exposes.PREVIOUS_ROWS:
                return partial(_converted, self._correct_previous, attribute)
            case Exposes.FOUND_ROWS:
                return partial(_converted, self._open_found, attribute)
            case Exposes.ORIGINS:
                return partial(_converted, self._open_origins, attribute)
            case Exposes.RAW_VALUES:
                return None
            case _:
                assert_never(exposes)

    def _open_record(self, bucket: Bucket, key: bytes, record: bytes) -> bytes:
        head = _readable_head(bucket, record)
        rest = record[len(head) :]
        if PLAIN in self.needed and not self.keyring.knows(rest):
            return record
        try:
            return head + self.keyring.open(rest, _record_place(bucket, key, head))
        except ValueError as error:
            raise DamagedError(f"the database is damaged in a record of {bucket.value}: {error}") from None

    def _open_rows(self, rows: Iterable[RevisionRow]) -> list[RevisionRow]:
        return open_rows(self.keyring, PLAIN in self.needed, rows)

    def _open_origins(self, records: list[OriginRecord]) -> list[OriginRecord]:
        """Decrypt records. One that cannot be read loses its data: release 1.5.0 skips them when it changes the key."""
        opened = []
        for record in records:
            try:
                is_plain = PLAIN in self.needed and not self.keyring.knows(record.data)
                data = record.data if is_plain else self.keyring.open(record.data, _origin_place(record))
            except ValueError:
                data = b""
            opened.append(record._replace(data=data))
        return opened

    def _open_page(self, page: Page) -> Page:
        return Page(self._open_rows(page.rows), page.more)

    def _open_found(self, found: FoundRows) -> FoundRows:
        def opened(stored: FoundRow) -> FoundRow:
            if not stored.has_value:
                return stored._replace(value_bytes=self._value_bytes(stored.value_bytes))
            (row,) = self._open_rows([stored.row])
            return FoundRow(row, len(row.value))

        return {wanted: stored and opened(stored) for wanted, stored in found.items()}

    def _correct_columns(self, columns: KeyColumns) -> KeyColumns:
        return columns._replace(value_bytes=list(map(self._value_bytes, columns.value_bytes)))

    def _correct_previous(self, found: dict[int, PreviousRow]) -> dict[int, PreviousRow]:
        return {later: PreviousRow(row.revision, self._value_bytes(row.value_bytes)) for later, row in found.items()}

    def _value_bytes(self, stored_bytes: int) -> int:
        """The length of a value, which is too high while some values may be plain."""
        if not self.overstates_lengths() and stored_bytes >= OVERHEAD_BYTES:
            return stored_bytes - OVERHEAD_BYTES
        return stored_bytes


def _converted(convert: Callable[[Any], Any], method: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
    return convert(method(*arguments, **named))


def _key_records(needed: list[str]) -> _Records:
    """The records that list the needed keys, reset the progress of a change, and keep earlier releases out."""
    return {
        (Bucket.META, META_ENCRYPTION): " ".join(needed).encode(),
        (Bucket.META, _PROGRESS): None,
        (Bucket.CLUSTER, _LEVEL): _UNKNOWN_LEVEL,
    }


def _readable_head(bucket: Bucket, record: bytes) -> bytes:
    """The beginning of a record that is not encrypted.

    In a v2 node, that is everything but the value, because the SQL views show it. Other records are encrypted entirely.
    """
    if bucket is not Bucket.DIRECTORY or len(record) < NODE.size or record.startswith(MARK):
        return b""
    *_, path_bytes = NODE.unpack_from(record)
    end: int = NODE.size + path_bytes
    return record[:end] if end <= len(record) else b""


def _origin_place(record: OriginRecord) -> bytes:
    return b"origins %d %d" % (record.first, record.last)


def _record_place(bucket: Bucket, key: bytes, head: bytes) -> bytes:
    return b"%b %d %b%b" % (bucket.value.encode(), len(key), key, head)
