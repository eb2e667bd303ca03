"""Encrypts the values and credentials in any backend.

The record ``META_ENCRYPTION`` lists the keys that the member's data may have, and ``plain`` while some of it may not be
encrypted. A key is added in the transaction that first uses it, and the others are removed only when nothing of theirs
is left. So after any crash, the record tells which keys a start needs, and whether there is work to continue.
"""

from __future__ import annotations

import pickle
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, assert_never

from twistedkv.storage.backend import (
    MAX_MAIN,
    Backend,
    BackendError,
    Batch,
    Bucket,
    DamagedError,
    RevisionRow,
    Size,
    last_of,
    main_of,
)
from twistedkv.storage.capabilities import OPTIONAL, Capabilities, attribute_of
from twistedkv.storage.columns import NODE
from twistedkv.storage.copying import batches_of
from twistedkv.storage.encryption.authority import reseal_authority
from twistedkv.storage.encryption.scratch import temporary_file
from twistedkv.storage.keyring import MARK, META_ENCRYPTION, OVERHEAD_BYTES, Keyring, MissingKeyError
from twistedkv.storage.optional import Exposes
from twistedkv.storage.paging import KeyColumns, Page, scan_page
from twistedkv.storage.previous import PreviousRow
from twistedkv.storage.wal.base import WALLocation

if TYPE_CHECKING:
    from twistedkv.storage.sql.backend import SQLBackend

PLAIN: Final = "plain"
STEP_ROWS: Final = 500
STEP_BYTES: Final = 1 << 20

_SEALED: Final = (Bucket.AUTH, Bucket.AUTH_USERS, Bucket.AUTH_ROLES, Bucket.DIRECTORY, Bucket.DIRECTORY_EVENTS)
_STATE: Final = (Bucket.META, META_ENCRYPTION)
_PROGRESS: Final = (Bucket.META, b"encryption_progress")  # all records, and the rows up to this one, have the key
# Earlier releases would serve ciphertext, but they refuse an unknown feature level. The real level has another name.
_LEVEL: Final = (Bucket.CLUSTER, b"twistedkvFeatureLevel")
_REAL_LEVEL: Final = (Bucket.CLUSTER, b"encrypted_level")
_UNKNOWN_LEVEL: Final = b"1000000"
_ROW: Final = struct.Struct(">xQQQq")  # with the key, the place of a row; that of a record begins with a letter


def encrypted(backend: Backend, keyring: Keyring | None) -> Backend:
    """A backend that is not open yet, and its WAL, with encryption if there is a keyring."""
    return backend if keyring is None else EncryptedBackend(backend, keyring)


def with_keyring(location: WALLocation | None, keyring: Keyring | None) -> WALLocation | None:
    """Make a location encrypt its WAL, and return it.

    Raises:
        BackendError: it belongs to a plugin that cannot.
    """
    if location is not None and keyring is not None:
        if not location.can_encrypt:
            raise BackendError(f"the write-ahead log in {location} cannot be encrypted; leave out --log-in-storage")
        location.keyring = keyring
    return location


def needed_keys(meta: Mapping[bytes, bytes], keyring: Keyring | None) -> list[str]:
    """The IDs of the keys of a database with these records, and PLAIN if it may have values without any.

    Raises:
        MissingKeyError: the keyring lacks one.
    """
    needed = meta.get(META_ENCRYPTION, PLAIN.encode()).decode("latin-1").split()
    for each in needed:
        if each != PLAIN and (keyring is None or each not in keyring.ids):
            raise MissingKeyError("the database", each, keyring)
    return needed


def open_rows(keyring: Keyring, allows_plain: bool, rows: Iterable[RevisionRow]) -> list[RevisionRow]:
    """Decrypt rows.

    Raises:
        DamagedError: one is not as it was written.
    """
    opened, place, new = [], _ROW.pack, tuple.__new__
    for revision, key, created, version, lease, value, tombstone in rows:
        if not (tombstone or (allows_plain and not keyring.knows(value))):
            try:
                value = keyring.open(value, place(revision, created, version, lease) + key)
            except (ValueError, struct.error) as error:
                raise DamagedError(f"the database is damaged at revision {main_of(revision)}: {error}") from None
        opened.append(new(RevisionRow, (revision, key, created, version, lease, value, tombstone)))
    return opened


class EncryptedBackend:
    """A :class:`Backend` in another one, with the same optional methods. It can also wrap the reader of a database.

    Attributes:
        needed: see :func:`needed_keys`.
    """

    def __init__(self, inner: Any, keyring: Keyring) -> None:
        self.inner: Backend = inner
        self.keyring = keyring
        self.needed = [PLAIN]
        self._sql: SQLBackend | None = inner if hasattr(inner, "overwrite") else None
        self._end = "", 0  # a key, and the row after which all have it; otherwise writes could outrun a change
        self._began_empty = False  # then no row is plain
        location = Capabilities.of(inner).wal_location
        if location is not None and location.can_encrypt:
            with_keyring(location, keyring)
        self._attempt: tuple[Batch, Batch, list[str]] | None = None  # a write that has failed, sealed, and its keys
        # Only declared names are passed on, so a new fast path of a backend cannot return ciphertext.
        # They are real attributes, because isinstance() with a protocol does not call __getattr__.
        for name, exposes in OPTIONAL.items():
            found = attribute_of(inner, name)
            if found is not None:
                setattr(self, name, self._wrapped(found, exposes))

    def _wrapped(self, attribute: Any, exposes: Exposes) -> Any:
        """An optional method or attribute of the inner backend, as this one offers it; None if it does not."""
        match exposes:
            case Exposes.NOTHING:
                return attribute
            case Exposes.PAGE:
                return partial(_converted, self._open_page, attribute)
            case Exposes.COLUMNS:
                return partial(_converted, self._columns, attribute)
            case Exposes.PREVIOUS_ROWS:
                return partial(_converted, self._previous, attribute)
            case Exposes.RAW_VALUES:
                return None
            case _:
                assert_never(exposes)

    def open(self) -> None:
        """See :meth:`Backend.open`. Writes nothing."""
        self.inner.open()
        self.check_keys()

    def check_keys(self) -> None:
        """See :func:`needed_keys`."""
        self.needed = needed_keys(self.inner.records(Bucket.META), self.keyring)
        self._began_empty = not self.inner.scan(0, last_of(MAX_MAIN), 1)

    def write(self, batch: Batch) -> None:
        if self._attempt is None or self._attempt[0] is not batch:  # the backend recognizes a repeated one by identity
            sealed, needed = self._seal(batch), self._with_current()
            if needed != self.needed:
                marks = _marks(needed)
                if self.needed == [PLAIN]:
                    marks[_REAL_LEVEL] = self.records(Bucket.CLUSTER).get(_LEVEL[1])
                sealed.records = {**marks, **sealed.records}
            self._attempt = batch, sealed, needed
        self.inner.write(self._attempt[1])
        self.needed, self._attempt = self._attempt[2], None

    def replace(self, batches: Iterable[Batch]) -> None:
        needed = self._with_current()  # the former keys are still in free pages, and in the WAL

        def sealed() -> Iterator[Batch]:
            nonlocal needed
            is_empty = True
            for batch in batches:
                is_empty = False
                yield self._seal(batch)
            if is_empty:
                needed = [PLAIN]
            else:
                yield Batch(records={key: value for key, value in _marks(needed).items() if value})

        self.inner.replace(sealed())
        self.needed = needed

    def records(self, bucket: Bucket) -> dict[bytes, bytes]:
        found: dict[bytes, bytes] = self.inner.records(bucket)
        if bucket in _SEALED:
            return {key: self._open_record(bucket, key, record) for key, record in found.items()}
        if bucket is Bucket.META:
            return {key: record for key, record in found.items() if (bucket, key) not in (_STATE, _PROGRESS)}
        if bucket is Bucket.CLUSTER and found.get(_LEVEL[1]) == _UNKNOWN_LEVEL:
            del found[_LEVEL[1]]
            if _REAL_LEVEL[1] in found:
                found[_LEVEL[1]] = found.pop(_REAL_LEVEL[1])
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
        """Give the next records or rows the current key, in one transaction. Returns whether all have it."""
        if self._attempt is not None:
            raise BackendError("the database accepts no changes")
        if self.needed != self._with_current():
            try:
                self.write(Batch())
            finally:
                self._attempt = None  # nobody repeats this batch, and the next one has the same records
        # The progress is read again, because a server may lose the last steps, and a snapshot may replace everything.
        done, batch = int(self.inner.records(Bucket.META).get(_PROGRESS[1], b"-1")), Batch()
        if self._sql is None:
            if done < 0:
                self._rewrite_all()
            return True
        if done < 0:
            batch.records = {(each, key): value for each in _SEALED for key, value in self.records(each).items()}
        if self._end[0] != self.keyring.current:
            self._end = self.keyring.current, self._sql.newest
        rows, has_more = scan_page(self.inner, done + 1, self._end[1], STEP_ROWS, STEP_BYTES)
        batch.rows = self._open_rows(row for row in rows if not (row.tombstone or self.keyring.is_current(row.value)))
        batch.records[_PROGRESS] = b"%d" % (rows[-1].revision if rows else max(done, 0))
        self._sql.overwrite(self._seal(batch))
        return not has_more

    def erase_some(self) -> bool:
        """Take a step to remove from the files what was overwritten or deleted. Returns whether that is complete."""
        return self._sql.erase(partial(reseal_authority, self.keyring)) if self._sql else bool(self.inner.defragment())

    def forget_former_keys(self) -> None:
        """Record durably that only the current key is needed. Call :meth:`rewrite_some` right before."""
        marks = Batch(records=_marks([self.keyring.current]))
        if self._sql:
            self._sql.overwrite(marks)  # if a server loses the steps, it must lose this, too
        else:
            self.inner.write(marks)
        self.inner.sync()
        self.needed = [self.keyring.current]

    def _rewrite_all(self) -> None:
        """Other backends cannot overwrite a row. They cannot be read while they are replaced, hence the file."""
        with temporary_file(is_encrypted=True) as file:
            count = 0
            for batch in batches_of(self):
                pickle.dump(batch, file)
                count += 1
            file.seek(0)
            self.replace(pickle.load(file) for _ in range(count))
        self.inner.write(Batch(records={_PROGRESS: b"0"}))

    def _with_current(self) -> list[str]:
        return list(dict.fromkeys([self.keyring.current, *self.needed]))

    def _seal(self, batch: Batch) -> Batch:
        seal, place, new, rows = self.keyring.seal, _ROW.pack, tuple.__new__, []
        for revision, key, created, version, lease, value, tombstone in batch.rows:
            if not tombstone:
                value = seal(value, place(revision, created, version, lease) + key)
            rows.append(new(RevisionRow, (revision, key, created, version, lease, value, bool(tombstone))))
        records = {}
        for (bucket, key), record in batch.records.items():
            if record is not None and bucket in _SEALED:
                head = _readable_part(bucket, record)
                record = head + seal(record[len(head) :], _place(bucket, key, head))
            records[_REAL_LEVEL if (bucket, key) == _LEVEL else (bucket, key)] = record
        return Batch(rows, records, batch.times)

    def _open_record(self, bucket: Bucket, key: bytes, record: bytes) -> bytes:
        head = _readable_part(bucket, record)
        rest = record[len(head) :]
        if PLAIN in self.needed and not self.keyring.knows(rest):
            return record
        try:
            return head + self.keyring.open(rest, _place(bucket, key, head))
        except ValueError as error:
            raise DamagedError(f"the database is damaged in a record of {bucket.value}: {error}") from None

    def _open_rows(self, rows: Iterable[RevisionRow]) -> list[RevisionRow]:
        return open_rows(self.keyring, PLAIN in self.needed, rows)

    def _open_page(self, page: Page) -> Page:
        return Page(self._open_rows(page.rows), page.more)

    def _length(self, stored: int) -> int:
        """The length of a value, which is only used to plan memory. It is too high while some values may be plain."""
        is_sealed = self._began_empty or PLAIN not in self.needed
        return stored - OVERHEAD_BYTES if is_sealed and stored >= OVERHEAD_BYTES else stored

    def _columns(self, columns: KeyColumns) -> KeyColumns:
        return columns._replace(value_bytes=list(map(self._length, columns.value_bytes)))

    def _previous(self, found: dict[int, PreviousRow]) -> dict[int, PreviousRow]:
        return {later: PreviousRow(row.revision, self._length(row.value_bytes)) for later, row in found.items()}


def _converted(convert: Callable[[Any], Any], method: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
    return convert(method(*arguments, **named))


def _marks(needed: list[str]) -> dict[tuple[Bucket, bytes], bytes | None]:
    return {_STATE: " ".join(needed).encode(), _PROGRESS: None, _LEVEL: _UNKNOWN_LEVEL}


def _readable_part(bucket: Bucket, record: bytes) -> bytes:
    """All of a v2 node but its value, for the views; nothing of other records."""
    if bucket is not Bucket.DIRECTORY or len(record) < NODE.size or record.startswith(MARK):
        return b""
    end: int = NODE.size + NODE.unpack_from(record)[-1]
    return record[:end] if end <= len(record) else b""


def _place(bucket: Bucket, key: bytes, head: bytes) -> bytes:
    return b"%b %d %b%b" % (bucket.value.encode(), len(key), key, head)
