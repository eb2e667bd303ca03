"""SQLite's :class:`~twistedkv.storage.sql.dialect.Dialect`."""

import errno
import fcntl
import mmap
import os
import shutil
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import chain
from pathlib import Path
from typing import Any
from urllib.parse import quote

from sqlalchemy import (
    URL,
    Column,
    ColumnElement,
    Connection,
    Engine,
    Integer,
    LargeBinary,
    Select,
    Table,
    Text,
    case,
    cast,
    event,
    func,
    literal_column,
    select,
)
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.exc import DatabaseError, OperationalError, SQLAlchemyError
from sqlalchemy.types import TypeEngine
from twisted.logger import Logger

from twistedkv.config.memory import read_memory_limit
from twistedkv.files.private import keep_private, opener
from twistedkv.storage.backend import (
    BackendError,
    DamagedError,
    DatabaseInUseError,
    Size,
    SyncFailedError,
    UnreadableError,
)
from twistedkv.storage.sql.checks.files import SQLiteFiles
from twistedkv.storage.sql.checks.records import read_position
from twistedkv.storage.sql.dialect import IN_USE, Query, SeekingDialect, constant
from twistedkv.storage.sql.remote.lockretry import LockRetry
from twistedkv.storage.sql.repacking import Repacker
from twistedkv.storage.sql.schema import DELETED, key_revisions, metadata, revisions
from twistedkv.storage.sql.views.sqlite import SQLiteExpressions
from twistedkv.storage.volumes import log_scale, space_text, volume_bytes
from twistedkv.storage.wal.disk import CHECK_THE_DISK, drop_cache

CACHE_KIB = 16 * 1024  # The cache takes at most a 64th of a memory limit.
# A checkpoint is due when the -wal file is larger than this. A sync of the Raft log on the same disk waits for a
# checkpoint's syncs, so each checkpoint should be short.
CHECKPOINT_BYTES = 4 * 1024 * 1024
WAL_LIMIT_BYTES = 32 * 1024 * 1024  # The -wal file is truncated to this size after a huge transaction.
# This much disk space must be free beyond the -wal file's size, which is enough for two large transactions.
# It is less on a small volume.
ROOM_BYTES = 256 * 1024 * 1024
REPACK_ROOM_BYTES = 16 * 1024 * 1024  # Repacking can add this much to the -wal file before a checkpoint.
READER_WAIT_S = 2.0  # How long a defragmentation waits for readers. etcdctl gives up after 5 seconds.
BUSY_TIMEOUT_S = 5.0  # How long to wait for another program's write.
# These bytes of the -shm file are the read locks: https://www.sqlite.org/walformat.html#locks
READ_LOCKS = range(123, 128)
# The size of the -shm file's header: https://www.sqlite.org/walformat.html#the_wal_index_header
INDEX_HEADER_BYTES = 96
FAILED_SYNCS = (sqlite3.SQLITE_IOERR_FSYNC, sqlite3.SQLITE_IOERR_DIR_FSYNC)
# Within a statement, SQLite reports EIO as SQLITE_CORRUPT instead; SQLiteFiles.check_readable() tells them apart.
FAILED_READS = (sqlite3.SQLITE_IOERR_READ, sqlite3.SQLITE_IOERR_FSTAT, sqlite3.SQLITE_IOERR | 33 << 8)  # CORRUPTFS
INCREMENTAL = 2  # The auto_vacuum mode that releases free pages on request.
CORRUPTION_SHOWN = 5  # The integrity check of damage() reports at most this many problems.
PAGES_MOVED = 1000  # One call of defragment() moves this many pages, which takes about 20 ms.

MAGIC = b"SQLite format 3\0"  # https://www.sqlite.org/fileformat.html#the_database_header
NOT_WRITABLE = "the user that runs the member must be able to write to the file and its directory"
NOT_A_DATABASE = "name another file or, if this one was damaged, restore a backup"
ADVICE = {  # The keys are error codes without their upper bits, which only add details.
    sqlite3.SQLITE_CANTOPEN: NOT_WRITABLE,
    sqlite3.SQLITE_CORRUPT: "restore a backup, or replace this member of the cluster",
    sqlite3.SQLITE_FULL: "make room on the disk",
    sqlite3.SQLITE_IOERR: CHECK_THE_DISK,
    sqlite3.SQLITE_NOTADB: NOT_A_DATABASE,
    sqlite3.SQLITE_READONLY: NOT_WRITABLE,
}
# Errors without a code of their own that a flipped bit causes: in the type of a field, in the schema, or in the header.
CORRUPTION = (
    "Could not decode to UTF-8",
    "no such column",
    "no such table",
    "has no column",
    "unsupported file format",
)
ERRNO_ADVICE = {errno.ENOENT: "create the directory first", errno.ENOSPC: ADVICE[sqlite3.SQLITE_FULL]}

_VISIT = (
    f"SELECT 1 FROM revisions WHERE revision BETWEEN ? AND ? AND visit({', '.join(revisions.c.keys())}) "
    "ORDER BY revision LIMIT 1"
)
_USE_JSON = "SELECT 1 FROM json_each('[]')"

_log = Logger()


class SQLite(SeekingDialect):
    """The dialect of SQLite: a file that other programs may read at any time, but only this member writes.

    A lock file keeps other members out. To keep other programs from writing, this member holds a write transaction open
    whenever it is idle. Otherwise their changes would be missing on the other members, a forgotten transaction could
    block this member, and with SQLite up to 3.51.2 their checkpoints could corrupt the file
    (https://www.sqlite.org/wal.html#walresetbug). Readers are not affected.

    Commits are not synced: in WAL mode with ``synchronous=NORMAL`` a power failure can undo the latest commits, but
    only completely and in order (https://www.sqlite.org/pragma.html#pragma_synchronous). Replaying the Raft
    log then restores them.

    A failed sync may leave holes in the -wal file, which any later checkpoint would copy into the database file. So the
    connection is closed without one, and all further calls fail. The next start keeps the commits before the first
    hole, as after a power failure. SQLite ignores errors in its automatic checkpoints, so this class makes them itself.
    """

    files: SQLiteFiles
    paramstyle = "qmark"
    max_value_bytes = 999_000_000  # A row can have 1 GB: https://www.sqlite.org/limits.html#max_length
    tombstone_row = "(?, ?, 0, 0, 0, x'', 1, ?)"
    # If a DELETE has a subquery, SQLite first collects the rows and then seeks each again, which takes twice as long.
    deletes_listed_keys = True
    views = SQLiteExpressions()
    connect_args = {"timeout": BUSY_TIMEOUT_S}

    def __init__(self, url: URL) -> None:
        super().__init__(url)
        self._path = os.path.realpath(url.database or "")  # SQLite also resolves links to name its other files.
        self.files = SQLiteFiles(self._path, self._lock)
        self._shared = True  # Whether other programs can read the database.
        self._warned_bytes = 0  # The size of the -wal file in the last warning.
        self._sync_failed = False
        self._is_vacuumed = False  # Whether erase() has run VACUUM, and now only waits for readers.
        self._repacker = Repacker()
        self._lock_retry = LockRetry(READER_WAIT_S)

    def engine(self) -> Engine:
        """Like :meth:`Dialect.engine`. The lock is held until the engine is disposed.

        Raises:
            BackendError: another member has the lock, the directory does not exist, or SQLite has no JSON functions.
        """
        _check_library()
        # This must come first, because opening and closing the database could release the owner's locks.
        lock = self._lock()
        try:
            self.files.finish_move()
            self._check_content()
            drop_cache(Path(f"{self._path}-wal"))
        except BaseException:
            os.close(lock)
            raise
        self._shared = _can_be_mapped(lock)
        if not self._shared:
            _log.warn(
                "other programs cannot read {database}: its file system has no shared memory", database=self._path
            )
        with suppress(OSError), open(self._path, "ab", opener=opener):
            pass  # SQLite creates its other files with the same mode, and reports any error itself.
        for ending in ("", "-lock", "-wal", "-shm", "-journal"):
            keep_private(Path(f"{self._path}{ending}"))
        self.files.forget()
        self.files.remember()
        self._sync_failed = False
        engine = super().engine()
        event.listen(engine, "handle_error", self._on_error)
        event.listen(engine, "close", self._on_close)
        event.listen(engine, "engine_disposed", lambda _: self._unlock(lock), once=True)
        return engine

    def reading_engine(self) -> Engine:
        if not os.path.exists(self._path):
            raise BackendError(f"{self.display_url}: there is no such file{self._path_hint()}")
        url = self.url.set(database=f"file:{quote(self._path)}", query={"mode": "ro", "uri": "true"})
        return self.engine_with(lambda connection: None, url)

    def on_connect(self, connection: sqlite3.Connection) -> None:
        if self._sync_failed:
            raise self._stop_reason()
        if not self._shared:
            connection.execute("PRAGMA locking_mode = EXCLUSIVE")  # This must come before the first access.
        (pages,) = connection.execute("PRAGMA page_count").fetchone()
        if not pages:  # The auto_vacuum mode can be set only in an empty file.
            connection.execute(f"PRAGMA auto_vacuum = {INCREMENTAL}")
        else:
            (page_bytes,) = connection.execute("PRAGMA page_size").fetchone()
            self.files.note_content(pages * page_bytes)
        (mode,) = connection.execute("PRAGMA journal_mode = WAL").fetchone()
        if mode != "wal":
            raise BackendError(f"{self.display_url}: the file system does not support SQLite's WAL mode")
        for pragma in (
            "synchronous = NORMAL",
            "fullfsync = ON",  # Only macOS needs this to flush the drive's cache.
            f"cache_size = -{min(CACHE_KIB, read_memory_limit().size_bytes >> 16)}",
            "secure_delete = OFF",  # Some builds overwrite deleted data, which doubles the writes of a compaction.
            "wal_autocheckpoint = 0",
            # With this limit, the -wal file is larger only while a checkpoint is due.
            f"journal_size_limit = {CHECKPOINT_BYTES}",
        ):
            connection.execute(f"PRAGMA {pragma}").fetchall()

    @contextmanager
    def transaction(self, connection: Connection) -> Iterator[None]:
        driver: Any = connection.connection.driver_connection
        # No transaction is open at the start, after an error, or if another program took the lock.
        if not driver.in_transaction:
            # A killed member may leave a large -wal file, for which _check_room() could refuse to write.
            if self._wal_bytes() > WAL_LIMIT_BYTES:
                self._try_checkpoint(connection, "TRUNCATE")
            connection.exec_driver_sql("BEGIN IMMEDIATE")
        self._check_room()
        yield
        connection.commit()
        self._checkpoint_if_due(connection)
        self._keep_writers_out(connection)

    def column_type(self, column: Column[Any]) -> TypeEngine[Any]:
        # An INTEGER PRIMARY KEY is the rowid itself: rows are stored in its order without a second B-tree.
        is_rowid = isinstance(column.type, Integer) and column.primary_key and len(column.table.primary_key) == 1
        return Integer() if is_rowid else column.type

    def adapt(self, table: Table) -> None:
        if table.name == key_revisions.name:
            table.dialect_kwargs["sqlite_with_rowid"] = False

    def prepare_tables(self, connection: Connection) -> None:
        # Another program may have run ANALYZE while the tables were small. Then each lookup would read a whole table.
        names = ", ".join(f"'{name}'" for name in metadata.tables)
        statistics = connection.exec_driver_sql("SELECT name FROM sqlite_master WHERE name GLOB 'sqlite_stat[14]'")
        for table in statistics.scalars().all():
            if connection.exec_driver_sql(f"DELETE FROM {table} WHERE tbl IN ({names})").rowcount:
                # This reloads the schema and the statistics.
                connection.exec_driver_sql("PRAGMA writable_schema = RESET")

    def rename_table(self, connection: Connection, name: str, new_name: str) -> None:
        try:
            super().rename_table(connection, name, new_name)
        except OperationalError:
            # SQLite also renames the table in other programs' views, which fails if any of them is invalid.
            connection.exec_driver_sql("PRAGMA legacy_alter_table = ON")
            super().rename_table(connection, name, new_name)
            connection.exec_driver_sql("PRAGMA legacy_alter_table = OFF")

    def visit_rows(self, connection: Connection, first: int, last: int, visit: Callable[..., bool]) -> bool:
        # For a function, sqlite3 takes the interpreter lock once; for a row of a result, once for each column.
        driver: Any = connection.connection.driver_connection
        try:
            driver.create_function("visit", len(revisions.c), visit)
        except sqlite3.OperationalError:  # SQLite does not replace a function while any statement is active.
            return False
        connection.exec_driver_sql(_VISIT, (first, last)).all()
        return True

    def live_entries(self, entries: Query) -> Query:
        # The other columns are those of the row with the maximum: https://www.sqlite.org/lang_select.html#bareagg
        entry = key_revisions.c
        newest = func.max(entry.revision).label("revision")
        grouped = entries.with_only_columns(
            *(newest if column is entry.revision else column for column in entries.selected_columns)
        )
        return grouped.group_by(entry.key).having(entry.value_bytes != constant(DELETED)).order_by(entry.key)

    def joined(self, number: ColumnElement[Any], separator: str) -> ColumnElement[str]:
        return func.group_concat(number, literal_column(f"'{separator}'"), type_=Text)

    def joined_bytes(self, data: ColumnElement[bytes]) -> ColumnElement[bytes]:
        # The bytes are treated as text: old versions stop at a zero byte, and a file in UTF-16 would convert them.
        is_utf8: ColumnElement[bool] = literal_column("CAST('a' AS BLOB) = x'61'")
        return case((is_utf8, cast(func.group_concat(data, literal_column("''")), LargeBinary)))

    def numbers(self, joined: ColumnElement[str]) -> Select[int]:
        return select(literal_column("value", Integer)).select_from(func.json_each("[" + joined + "]"))

    def flatten(self, rows: Sequence[tuple[Any, ...]]) -> tuple[object, ...]:
        # sqlite3 searches for an adapter for each bytes and bool, which takes longer than converting them.
        fields: list[Any] = list(chain.from_iterable(rows))
        fields[1::8], fields[5::8] = map(bytearray, fields[1::8]), map(bytearray, fields[5::8])  # key, value
        fields[6::8] = bytes(fields[6::8])  # tombstone
        return tuple(fields)

    def sync(self, connection: Connection) -> None:
        # A checkpoint syncs the -wal file, copies its pages to the database file and syncs that. A huge -wal file is
        # also truncated, because it counts towards the size of the database.
        with self._outside_transaction(connection):
            if not self._checkpoint(connection, "TRUNCATE" if self._wal_bytes() > WAL_LIMIT_BYTES else "FULL"):
                # Some pages could not be copied, so the -wal file must be synced. With synchronous = FULL a commit
                # does that if it has any change; setting user_version always counts as one.
                connection.exec_driver_sql("PRAGMA synchronous = FULL")
                try:
                    connection.exec_driver_sql("PRAGMA user_version = 0")
                finally:
                    connection.exec_driver_sql("PRAGMA synchronous = NORMAL")

    def damage(self, connection: Connection, tables: Sequence[str]) -> list[str]:
        try:
            found = connection.exec_driver_sql(f"PRAGMA integrity_check({CORRUPTION_SHOWN})").scalars().all()
        except DatabaseError as error:  # With some corruption, the check fails instead of describing it.
            if getattr(error.orig, "sqlite_errorcode", 0) & 0xFF != sqlite3.SQLITE_CORRUPT:
                raise
            found = [str(error.orig)]
        if found != ["ok"]:
            return [" ".join(line.split()) for line in found]
        # Any column can hold any type, so a key or value may have become a text when somebody changed it with SQL.
        corrupt = []
        for table in tables:
            for _, column, declared, *_ in connection.exec_driver_sql(f'PRAGMA table_info("{table}")').all():
                expected = {"BLOB": "blob", "TEXT": "text"}.get(declared, "integer")
                wrong = f"SELECT 1 FROM \"{table}\" WHERE typeof(\"{column}\") NOT IN ('{expected}', 'null') LIMIT 1"
                if connection.exec_driver_sql(wrong).first():
                    corrupt.append(f"{table}: the column {column} has values that are not of type {expected}")
        return corrupt

    def stored_bytes(self, connection: Connection) -> int:
        page_bytes, pages = (
            connection.exec_driver_sql(f"PRAGMA {name}").scalar_one() for name in ("page_size", "page_count")
        )
        return int(page_bytes * pages)

    def size(self, connection: Connection) -> Size:
        self.files.check_unchanged()  # A running member calls size() every second.
        wal_bytes = self._wal_bytes()
        if wal_bytes > WAL_LIMIT_BYTES:
            with self._outside_transaction(connection):
                self._checkpoint(connection, "TRUNCATE")
            wal_bytes = self._wal_bytes()
        self._warn_of_large_wal(wal_bytes)
        page_bytes, pages, free = (
            connection.exec_driver_sql(f"PRAGMA {name}").scalar_one()
            for name in ("page_size", "page_count", "freelist_count")
        )
        # The pages include those that are only in the -wal file, which grows for as long as a reader needs it.
        total, in_use = pages * page_bytes + wal_bytes, (pages - free) * page_bytes
        return Size(total, in_use, held=total - in_use)

    def oldest_transaction(self, connection: Connection) -> str:
        return self._readers()

    def volume_bytes(self) -> int:
        return volume_bytes(os.path.dirname(self._path))

    def defragment(self, connection: Connection) -> bool:
        # Free pages are released first, because the disk may be full.
        if self._lock_retry.is_pausing() or not self._release_pages(connection):
            return False
        if could_repack := self._can_repack():
            with self.transaction(connection):
                # Without a compaction, no rows were deleted.
                if read_position(self, connection) and self._repacker.step(connection):
                    return False
        # The file only gets shorter when the -wal file is copied to it, which readers can delay.
        with self._outside_transaction(connection):
            self._checkpoint(connection, "TRUNCATE")
        if not could_repack and self._can_repack():
            return False
        kept_bytes = os.path.getsize(self._path) + self._wal_bytes() - self.stored_bytes(connection)
        is_blocked = kept_bytes > CHECKPOINT_BYTES
        if is_blocked and self._lock_retry.note_in_use():
            return False
        self._repacker = Repacker()
        self._lock_retry.reset()
        if is_blocked:
            _log.warn(
                "the defragmentation of {database} could not free {size} MB, because {reason}",
                database=self._path,
                size=kept_bytes >> 20,
                reason=self._obstacle(),
            )
        elif not could_repack:
            _log.warn("the disk is too full to free the space between the rows of {database}", database=self._path)
        return True

    def _can_repack(self) -> bool:
        """Whether the -wal file may grow. While a reader keeps it from being reused, it could fill the disk."""
        return self._wal_bytes() <= WAL_LIMIT_BYTES and self._free_bytes() >= REPACK_ROOM_BYTES

    def _release_pages(self, connection: Connection) -> bool:
        """Move some pages from the end of the file to free ones. Returns whether no free page is left."""
        # VACUUM, which rewrites the whole file and blocks all other calls, is only needed for files that were created
        # without auto_vacuum.
        with self._outside_transaction(connection):
            if connection.exec_driver_sql("PRAGMA auto_vacuum").scalar_one() != INCREMENTAL:
                connection.exec_driver_sql(f"PRAGMA auto_vacuum = {INCREMENTAL}")
                connection.exec_driver_sql("VACUUM")
            free = connection.exec_driver_sql("PRAGMA freelist_count").scalar_one()
            driver: Any = connection.connection.driver_connection
            try:
                # This statement returns a row for each page; only the driver's executescript fetches them all.
                driver.executescript(f"PRAGMA incremental_vacuum({PAGES_MOVED})")
            except sqlite3.Error as error:  # SQLAlchemy does not see this error.
                if self._note_error(error):
                    connection.invalidate()
                raise self.failure(error) from error
            self.files.note_content(self.stored_bytes(connection))
            self._checkpoint_if_due(connection)
        return bool(free <= PAGES_MOVED)

    def erase(self, connection: Connection, log_tables: Sequence[str]) -> bool:
        # Only VACUUM also clears the unused parts of pages that are in use.
        with self._outside_transaction(connection):
            if not self._is_vacuumed:
                if self._free_bytes() < (needed := 2 * self.stored_bytes(connection)):
                    raise BackendError(f"{self.display_url}: no room to rewrite the file; {self._space_text(needed)}")
                connection.exec_driver_sql("VACUUM")
                self.files.note_content(self.stored_bytes(connection))
            self._is_vacuumed = True
            self._is_vacuumed = not self._checkpoint(connection, "TRUNCATE")
        return not self._is_vacuumed

    def failure(self, error: Exception) -> BackendError:
        return self._stop_reason() if self._sync_failed else super().failure(error)

    def is_damage(self, cause: BaseException | None) -> bool:
        code = getattr(cause, "sqlite_errorcode", 0)
        return (
            code & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
            or isinstance(cause, UnicodeDecodeError)
            or code == sqlite3.SQLITE_CONSTRAINT_PRIMARYKEY  # Only this member writes, and it writes each row once.
            # A message that begins with "error in" is about a user's view.
            or (any(text in str(cause) for text in CORRUPTION) and not str(cause).startswith("error in"))
        )

    def is_read_error(self, cause: BaseException | None) -> bool:
        return getattr(cause, "sqlite_errorcode", 0) in FAILED_READS

    def _stop_reason(self) -> SyncFailedError:
        return SyncFailedError(f"{self.display_url}: the disk has failed a sync; {CHECK_THE_DISK}")

    def _note_error(self, error: BaseException) -> bool:
        """Remember if this error is a failed sync. Returns whether there has been one."""
        self._sync_failed |= getattr(error, "sqlite_errorcode", None) in FAILED_SYNCS
        return self._sync_failed

    def _on_error(self, context: ExceptionContext) -> None:
        if self._note_error(context.original_exception):
            context.is_disconnect = True  # SQLAlchemy then closes the connection.

    def _on_close(self, driver: sqlite3.Connection, _record: object) -> None:
        """Prevent the checkpoint of a closing connection after a failed sync, and in a start that is refused."""
        self.files.before_close(driver)
        if self._sync_failed or not driver.total_changes:
            # An interrupted connection skips its checkpoint. SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE would also leave the
            # empty -wal and -shm files behind.
            driver.interrupt()

    def _unlock(self, lock: int) -> None:
        if self._sync_failed:
            # While another program has the database open, SQLite trusts the index in the -shm file and does not notice
            # holes. Without a valid header, it creates the index again from the -wal file, and verifies the checksums.
            with suppress(OSError), open(f"{self._path}-shm", "r+b") as index:
                drop_cache(Path(f"{self._path}-wal"))
                index.write(bytes(INDEX_HEADER_BYTES))
        os.close(lock)

    @contextmanager
    def _outside_transaction(self, connection: Connection) -> Iterator[None]:
        """Suspend the transaction that keeps other writers out, for statements that SQLite rejects in a transaction."""
        connection.commit()
        yield
        self._keep_writers_out(connection)

    def _keep_writers_out(self, connection: Connection) -> None:
        with suppress(OperationalError):  # If another program took the lock, the next transaction waits for it.
            connection.exec_driver_sql("BEGIN IMMEDIATE")

    def _check_room(self) -> None:
        """Refuse to write if the -wal file is large and the disk has no room to copy it to the database file later."""
        wal_bytes = self._wal_bytes()
        if wal_bytes <= WAL_LIMIT_BYTES:
            return
        needed_bytes = self._needed_bytes()
        if self._free_bytes() < needed_bytes:
            readers = self._readers()
            why = f", and {readers} has an open read transaction" if readers else ""
            raise BackendError(
                f"{self.display_url}: the disk has no room for a larger -wal file{why}; "
                f"{self._space_text(needed_bytes)}"
            )

    def _checkpoint_if_due(self, connection: Connection) -> None:
        if self._wal_bytes() > CHECKPOINT_BYTES:
            self._try_checkpoint(connection, "PASSIVE")

    def _try_checkpoint(self, connection: Connection, mode: str) -> None:
        """Try a checkpoint. Raises only if a sync failed: after any other error the caller would repeat its commit."""
        try:
            self._checkpoint(connection, mode)
        except SQLAlchemyError:  # If the error persists, size() reports it.
            if self._sync_failed:
                raise

    def _checkpoint(self, connection: Connection, mode: str) -> bool:
        """Copy the -wal file's pages to the database file. Returns False if a reader or a full disk prevented some."""
        # Otherwise the member would shorten its log, although the data has not reached the file.
        self.files.check_unchanged()
        connection.exec_driver_sql("PRAGMA busy_timeout = 0")  # Do not wait for readers.
        try:
            busy, _, _ = connection.exec_driver_sql(f"PRAGMA wal_checkpoint({mode})").one()
        except OperationalError as error:
            if getattr(error.orig, "sqlite_errorcode", None) != sqlite3.SQLITE_FULL:
                raise
            busy = True
        finally:
            connection.exec_driver_sql(f"PRAGMA busy_timeout = {BUSY_TIMEOUT_S * 1000:.0f}")
            self.files.remember()  # Only a checkpoint changes the length of the main file.
        self.files.note_content(self.stored_bytes(connection))
        return not busy

    def _lock(self) -> int:
        # The database file itself is not locked, because closing any descriptor of it would release SQLite's locks on
        # it.
        lock = -1
        try:
            lock = os.open(f"{self._path}-lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            if lock >= 0:
                os.close(lock)
            if isinstance(error, BlockingIOError):
                raise DatabaseInUseError(f"{self.display_url}: {IN_USE}") from error
            advice = ERRNO_ADVICE.get(error.errno or 0, NOT_WRITABLE)
            raise BackendError(f"{self.display_url}: {error.strerror}; {advice}{self._path_hint()}") from error
        return lock

    def _path_hint(self) -> str:
        """The end of an error about the file. A path after three slashes looks absolute, but is not."""
        if os.path.isabs(self.url.database or ""):
            return ""
        return f". The path is relative, and means {self._path}; an absolute path needs four slashes (sqlite:////)"

    def _check_content(self) -> None:
        """Refuse a file that cannot be written, which SQLite would open, and a file of another program."""
        try:
            with open(self._path, "r+b") as file:
                begin = file.read(len(MAGIC))
        except FileNotFoundError:
            return  # The file will be created.
        except OSError as error:
            if error.errno == errno.EIO:
                raise UnreadableError(f"{self.display_url}: {error.strerror}", advice=CHECK_THE_DISK) from error
            raise BackendError(f"{self.display_url}: {error.strerror}", advice=NOT_WRITABLE) from error
        if begin.strip(b"\0") and begin != MAGIC:  # A crash may have left zeros, which SQLite repairs.
            raise DamagedError(f"{self.display_url}: this file is not a database", advice=NOT_A_DATABASE)

    def _wal_bytes(self) -> int:
        try:
            return os.stat(f"{self._path}-wal").st_size
        except FileNotFoundError:
            return 0  # Nothing was written yet.

    def _free_bytes(self) -> int:
        return shutil.disk_usage(os.path.dirname(self._path)).free

    def _needed_bytes(self) -> int:
        """The free space with which writes continue."""
        return self._wal_bytes() + int(ROOM_BYTES * log_scale(self.volume_bytes()))

    def _space_text(self, needed_bytes: int) -> str:
        return space_text(os.path.dirname(self._path), needed_bytes)

    def _warn_of_large_wal(self, wal_bytes: int) -> None:
        """Warn about a -wal file that cannot be truncated, and again each time it has doubled."""
        if wal_bytes >= 2 * max(self._warned_bytes, WAL_LIMIT_BYTES):
            self._warned_bytes = wal_bytes
            _log.warn(
                "{database}-wal has grown to {size} MB, because {reason}",
                database=self._path,
                size=wal_bytes >> 20,
                reason=self._obstacle(),
            )
        elif self._warned_bytes and wal_bytes <= WAL_LIMIT_BYTES:
            self._warned_bytes = 0
            _log.info("{database}-wal was truncated", database=self._path)

    def _obstacle(self) -> str:
        """Why the -wal file cannot be truncated."""
        readers = self._readers()
        if not readers and self._free_bytes() < self._wal_bytes():
            return "the disk has no room to copy the changes to the database file"
        return f"{readers or 'another process'} has an open read transaction"

    def _readers(self) -> str:
        """The other processes that are reading the database; empty if /proc/locks is not available."""
        try:
            memory = os.stat(f"{self._path}-shm")
            with open("/proc/locks") as locks:
                lines = [line.replace("->", "").split()[1:] for line in locks]
        except OSError:
            lines = []
        pids = {
            int(pid)
            for kind, _, _, pid, file, first, _ in lines
            if kind == "POSIX"
            and file == f"{os.major(memory.st_dev):02x}:{os.minor(memory.st_dev):02x}:{memory.st_ino}"
            and int(first) in READ_LOCKS
        }
        return " and ".join(f"process {pid}" for pid in sorted(pids - {os.getpid()}))

    def _reason_and_advice(self, cause: BaseException) -> tuple[str, str]:
        code = getattr(cause, "sqlite_errorcode", 0) & 0xFF
        if code == sqlite3.SQLITE_BUSY:
            return "another program has locked this database", ""
        reason, advice = super()._reason_and_advice(cause)
        with suppress(OSError):
            # SQLite reports an I/O error if it cannot extend the -shm file.
            limits = {sqlite3.SQLITE_FULL: self._needed_bytes(), sqlite3.SQLITE_IOERR: CHECKPOINT_BYTES}
            if code in limits and self._free_bytes() < limits[code]:
                return reason, f"{ADVICE[sqlite3.SQLITE_FULL]}: {self._space_text(self._needed_bytes())}"
        return reason, ADVICE.get(code, advice)


def _can_be_mapped(descriptor: int) -> bool:
    """Whether the file system supports shared memory, which SQLite needs for its -shm file."""
    if not os.fstat(descriptor).st_size:
        os.truncate(descriptor, 1)
    try:
        mmap.mmap(descriptor, 1).close()
    except OSError:
        return False
    return True


def _check_library() -> None:
    """Refuse a library that could migrate and write a database, but neither compact it nor read its values."""
    with closing(sqlite3.connect(":memory:")) as connection:
        try:
            connection.execute(_USE_JSON)
        except sqlite3.OperationalError as error:
            raise BackendError(
                f"SQLite {sqlite3.sqlite_version} was built without JSON functions; use a Python with SQLite 3.38 or "
                "later, which has them by default"
            ) from error
