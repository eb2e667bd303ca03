"""The keys of a member that another process serves, which a standby loads before it takes over.

The rows are read in order of their revision, as at a start, and later the new ones. No transaction outlasts a
step, so this neither holds back a vacuum nor keeps a lock. Only one thing is not in the new rows: a compaction may
have deleted a tombstone before it was read. It has then deleted the older rows of that key, too. So after each
compaction at a revision that was not read yet, keys without a row are removed.

A session sees a single server without interruption. So if it is lost, everything is loaded again.
"""

from collections.abc import Callable, Iterator, Mapping
from itertools import islice
from typing import Final, NamedTuple

from sqlalchemy import BigInteger, Connection, Engine, bindparam, select
from sqlalchemy.exc import SQLAlchemyError
from twisted.logger import Logger

from twistedkv.storage.backend import BackendError, Bucket, RevisionRow, main_of
from twistedkv.storage.checksums import verified_rows
from twistedkv.storage.keyring import META_ENCRYPTION
from twistedkv.storage.mvcc.chunks import REVISION
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.loading import replay
from twistedkv.storage.mvcc.store import META_COMPACTED, META_COMPACTION_DONE, META_REVISION, Store
from twistedkv.storage.sql.checks.records import read_records
from twistedkv.storage.sql.dialect import disconnect
from twistedkv.storage.sql.log.dialect import LogDialect, MemberLock
from twistedkv.storage.sql.schema import VERSION, revisions, schema_version

ROWS_PER_STEP: Final = 1_000
KEYS_PER_STEP: Final = 10_000
STATEMENT_TIMEOUT_S: Final = 10

_REVISION: Final = revisions.c.revision
_ROWS: Final = select(revisions).where(bindparam("after", type_=BigInteger) < _REVISION).order_by(_REVISION)

Decrypt = Callable[[list[RevisionRow]], list[RevisionRow]]

_log = Logger()


class ReplicaError(Exception):
    """A standby's copy of the keys is lost, and has to be made again. The message gives the reason."""


class _Content(NamedTuple):
    """A summary of the tables, to detect that their contents were replaced."""

    version: int  # The version of the schema.
    file: int  # The file of the table with the rows; see LogDialect.file_of.
    installed: bytes | None  # See KeyReplica.
    keys: bytes | None  # The IDs of the encryption keys.
    revision: int
    compacted: int
    swept: int  # The last compaction that has deleted all of its rows.

    def continues(self, former: _Content) -> bool:
        """Whether all changes since ``former`` were those of a running member."""
        return self[:4] == former[:4] and self.revision >= former.revision and self.compacted >= former.compacted


class KeyReplica:
    """A copy of the keys in a database that another process uses. All calls block.

    Args:
        limit_bytes: see :class:`~twistedkv.storage.mvcc.index.KeyIndex`.
        installed: the key of the record that changes when a snapshot replaces all rows.
        decryption: returns the function for the rows of a database with these records in ``Bucket.META``.
        on_meta: is called with these records whenever they have been read.
    """

    def __init__(
        self,
        dialect: LogDialect,
        limit_bytes: int,
        installed: bytes,
        decryption: Callable[[Mapping[bytes, bytes]], Decrypt] = lambda meta: lambda rows: rows,
        on_meta: Callable[[Mapping[bytes, bytes]], None] = lambda meta: None,
    ) -> None:
        self._on_meta = on_meta
        self._decryption = decryption
        self._dialect = dialect
        self._limit_bytes = limit_bytes
        self._installed = installed
        self._engine: Engine | None = None
        self._connection: Connection | None = None
        self._forget()

    def _forget(self) -> None:
        self._index = KeyIndex(self._limit_bytes)
        self._last = 0  # The packed revision of the last row that was read.
        self._content: _Content | None = None  # The summary at the end of the last update.
        self._steps: Iterator[bool] = iter(())

    def update(self) -> bool:
        """Take the next short step. Returns whether the copy has everything that was there when the update began.

        Raises:
            ReplicaError: the database cannot be read, or has other contents now. The next call begins a new copy.
        """
        try:
            if self._connection is None:
                self._engine = self._engine or self._dialect.watching_engine(STATEMENT_TIMEOUT_S)
                self._connection = self._engine.connect()
            step = next(self._steps, None)
            if step is None:
                self._steps = self._update(self._connection)
                step = next(self._steps)
            self._dialect.end_call(self._connection)
        except (ImportError, SQLAlchemyError) as error:  # An ImportError means that the driver is not installed.
            self.close()
            raise ReplicaError(self._dialect.explain(error)) from error
        except BackendError as error:
            self.close()
            raise ReplicaError(str(error)) from error
        except BaseException:
            self.close()
            raise
        return step

    def finish(self) -> Store | None:
        """Read the rest, after this process has locked the database, and disconnect.

        Returns:
            The keys, or None if it is not certain that they are those in the locked database.
        """
        try:
            for _ in range(2):  # The first update may have begun before the last change.
                while not self.update():
                    pass
            connection, content = self._connection, self._content
            assert connection is not None
            assert content is not None
            if MemberLock.STATE not in self._dialect.held_locks(connection):
                raise ReplicaError(f"{self._dialect.display_url}: another server has the database now")
            revision = max(content.compacted, main_of(self._last), 1)
            if revision != content.revision:
                raise ReplicaError(f"{self._dialect.display_url} ends at revision {revision}, not {content.revision}")
            return Store(self._index, revision, content.compacted)
        except (BackendError, ReplicaError, SQLAlchemyError) as error:
            _log.info("loading all keys again: {error}", error=error)
            return None
        finally:
            self.close()

    def close(self) -> None:
        """Disconnect and forget all keys. The next call of :meth:`update` connects again."""
        connection, self._connection = self._connection, None
        if connection is not None:
            disconnect(connection)
        self._forget()

    def _update(self, connection: Connection) -> Iterator[bool]:
        """Read what has changed, in steps. The last step yields True."""
        before = self._describe(connection)
        if self._content is None:
            self._decrypt = self._decryption({META_ENCRYPTION: before.keys} if before.keys else {})
        # Up to this revision, no compaction can delete a row that was not read.
        complete = max(main_of(self._last), self._content.revision) if self._content else before.swept
        while True:
            stored = self._dialect.rows(connection, _ROWS.limit(ROWS_PER_STEP), {"after": self._last})
            if not stored:
                break
            rows = self._decrypt(list(verified_rows(stored)))
            replay(self._index, rows)
            self._last = rows[-1].revision
            yield False
        after = self._describe(connection)
        for former, later in ((self._content or before, before), (before, after)):
            if not later.continues(former):
                raise ReplicaError(f"{self._dialect.display_url}: the contents were replaced")
        if after.compacted > complete:
            yield from self._remove_deleted(connection)
        self._content = before._replace(compacted=after.compacted)
        yield True

    def _describe(self, connection: Connection) -> _Content:
        version, file = connection.execute(select(schema_version.c.version, self._dialect.file_of(revisions))).one()
        if version != VERSION:
            raise ReplicaError(f"{self._dialect.display_url}: another release uses the database")
        records = read_records(self._dialect, connection, Bucket.META)
        self._on_meta(records)
        revision = int(records.get(META_REVISION, b"1"))
        compacted, swept = (int(records.get(name, b"-1")) for name in (META_COMPACTED, META_COMPACTION_DONE))
        return _Content(
            version, file, records.get(self._installed), records.get(META_ENCRYPTION), revision, compacted, swept
        )

    def _remove_deleted(self, connection: Connection) -> Iterator[bool]:
        """Remove, in steps, each key whose last known row no longer exists.

        If such a key has a newer row, the next update reads that row.
        """
        gone: list[bytes] = []
        newest = (pair for chunk in self._index.chunks for pair in zip(chunk.keys, chunk.column(REVISION), strict=True))
        while True:
            keys = {revision: key for key, revision in islice(newest, KEYS_PER_STEP)}
            if not keys:
                break
            existing = self._dialect.existing(connection, [*keys])
            gone += [keys[revision] for revision in keys.keys() - existing]
            yield False
        for key in gone:
            self._index.remove(key, b"")
