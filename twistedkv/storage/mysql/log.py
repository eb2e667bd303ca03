"""The :class:`~twistedkv.storage.sql.log.dialect.LogDialect` of MySQL and MariaDB.

The settings that make a commit durable belong to the whole server and can change at any time, and a switchover makes a
server read-only without ending its sessions. So each confirmation of the WAL's owner reads these settings again.

A commit that a semi-synchronous replica may lack counts as failed, and ends the session. Each session begins with a
commit of its own, and a replica that confirms that commit has all earlier ones, too. So no process continues with rows
that only the primary has.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import ColumnElement, Connection, func, literal_column
from sqlalchemy.exc import DBAPIError, OperationalError, SQLAlchemyError
from sqlalchemy.ext.compiler import compiles
from twisted.logger import Logger

from twistedkv.storage.backend import BackendError, DatabaseUnavailableError
from twistedkv.storage.mysql.advice import DISK_FULL, STALE_STATEMENT, number_of
from twistedkv.storage.mysql.dialect import STATE_LOCK, MySQL
from twistedkv.storage.mysql.inserts import insert_wal_row
from twistedkv.storage.mysql.semisync import SemiSync
from twistedkv.storage.sql.log.dialect import LogDialect, MemberLock
from twistedkv.storage.sql.log.replication import ReplicationReport
from twistedkv.storage.sql.log.rows import WALRow
from twistedkv.storage.sql.schema import Moment, Now, log_metadata

if TYPE_CHECKING:
    from twistedkv.storage.mysql.driver import MySQLSession

WAL_LOCK: Final = "log"  # See MySQL.lock_name().
AUTHORITY_LOCK: Final = "authority"
AUTHORITY_WAIT_S: Final = 10.0

_SETTINGS: Final = "SELECT @@read_only, @@innodb_flush_log_at_trx_commit, @@log_bin AND @@sync_binlog <> 1"
_HOLDER: Final = (  # Without the PROCESS privilege, this finds only the sessions of the same user.
    "SELECT db, state FROM information_schema.processlist WHERE id = IS_USED_LOCK(%s)"
)
_NOT_INNODB: Final = (
    "SELECT table_name FROM information_schema.tables"
    " WHERE table_schema = DATABASE() AND engine <> 'InnoDB' AND table_name IN %s"
)
_REJECTED: Final = (*DISK_FULL, STALE_STATEMENT, 1205, 1213)  # The last two numbers are a lock timeout and a deadlock.
_NO_SUCH_SESSION: Final = 1094
_NO_PRIVILEGE: Final = (1095, 1227)

_log = Logger()


@compiles(Moment, "mysql")
def _moment(*_: object, **__: object) -> str:
    return "DATETIME(6)"  # TIMESTAMP ends in 2038.


@compiles(Now, "mysql")
def _now(*_: object, **__: object) -> str:
    return "(UTC_TIMESTAMP(6))"


class MySQLWithLog(MySQL, LogDialect):
    """A MySQL or MariaDB server that can also hold the WAL, unless it is a node of a Galera cluster."""

    max_append_bytes = 4 << 20  # The data takes twice as much in a statement, which must fit into max_allowed_packet.

    @cached_property
    def _report(self) -> ReplicationReport:
        return ReplicationReport(self.display_url)

    def lock_wal(self, connection: MySQLSession, wait_s: float) -> bool:
        self._refuse_galera()
        self._check_settings(*connection.execute(_SETTINGS)[0])
        for (name,) in connection.execute(_NOT_INNODB, list(log_metadata.tables)):
            reason = f"a table without transactions can lose writes; run ALTER TABLE {name} ENGINE = InnoDB"
            raise BackendError(f"{self.display_url}: {reason}")
        self._refuse_namesake(connection)
        if not self.begin_session(connection, WAL_LOCK, wait_s):
            if wait_s:
                self._explain_waiting_commit(connection)
            return False
        connection.semi_sync = SemiSync(connection, self._report)
        connection.semi_sync.refresh()
        return True

    def _refuse_namesake(self, connection: MySQLSession) -> None:
        """Refuse to share the locks with another database.

        A takeover would end the session of that database's member.
        """
        ((own, ignores_case),) = connection.execute("SELECT DATABASE(), @@lower_case_table_names")
        for database, _ in connection.execute(_HOLDER, self.lock_name(STATE_LOCK)):
            if database not in (own, None) and not ignores_case:
                raise BackendError(
                    f"{self.display_url}: a member runs in the database {database}, which has the same locks because "
                    "the names differ only in case; use a database with another name"
                )

    def _explain_waiting_commit(self, connection: MySQLSession) -> None:
        """Raise an error if the WAL's lock belongs to a session that waits for a replica, as it does after a kill."""
        for _, state in connection.execute(_HOLDER, self.lock_name(WAL_LOCK)):
            if "semi-sync" in (state or ""):
                raise DatabaseUnavailableError(
                    f"{self.display_url}: the last commit of this member still waits for a semi-synchronous replica; "
                    "start one, or turn off semi-synchronous replication"
                )

    def _refuse_galera(self) -> None:
        if self.is_galera:
            raise BackendError(
                f"{self.display_url}: a Galera cluster cannot hold the write-ahead log, because its locks hold on one "
                "node only and it can lose commits when nodes crash; leave out --log-in-storage and --standby"
            )

    def _check_settings(self, read_only: object, flush: int, lazy_binlog: int) -> None:
        if read_only not in (0, "OFF"):  # Another server may be the primary now, with another process.
            raise DatabaseUnavailableError(f"{self.display_url}: the server has become read-only")
        if flush in (0, 2) or lazy_binlog:
            name = "innodb_flush_log_at_trx_commit" if flush in (0, 2) else "sync_binlog"
            raise BackendError(
                f"{self.display_url}: a crash could lose acknowledged writes of the write-ahead log; set {name} to 1 "
                "on the server"
            )

    def confirm(self, connection: Connection) -> None:
        self._check_settings(*connection.exec_driver_sql(_SETTINGS).one())
        # This keeps an earlier commit of another program from counting as a failure.
        _with_semi_sync(connection, SemiSync.refresh)

    def check_commit(self, connection: Connection) -> None:
        _with_semi_sync(connection, SemiSync.check_commit)

    @contextmanager
    def transaction(self, connection: Connection) -> Iterator[None]:
        """Run the block in a transaction. For the WAL and the CA, raise an error if a replica may lack the commit."""
        with super().transaction(connection):
            yield
            _with_semi_sync(connection, SemiSync.refresh)
        self.check_commit(connection)

    def unlock_wal(self, connection: Connection) -> None:
        connection.exec_driver_sql("DO RELEASE_LOCK(%s)", (self.lock_name(WAL_LOCK),))

    def end_if_silent(self, silence_s: int) -> str:
        # The last two apply if the process is suspended in the middle of a statement or of an answer.
        names = ("wait_timeout", "net_read_timeout", "net_write_timeout")
        return "SET SESSION " + ", ".join(f"{name} = {silence_s}" for name in names)

    def held_locks(self, connection: Connection) -> set[MemberLock]:
        locks = {MemberLock.STATE: STATE_LOCK, MemberLock.WAL: WAL_LOCK}
        names = tuple(map(self.lock_name, locks.values()))
        query = "SELECT IS_USED_LOCK(%s), IS_USED_LOCK(%s), @@read_only"
        *holders, read_only = connection.exec_driver_sql(query, names).one()
        self._check_settings(read_only, 1, False)
        return {lock for lock, holder in zip(locks, holders, strict=True) if holder}

    def end_state_session(self, connection: Connection) -> bool:
        holder = connection.exec_driver_sql("SELECT IS_USED_LOCK(%s)", (self.lock_name(STATE_LOCK),)).scalar()
        try:
            if holder:
                connection.exec_driver_sql("KILL %s", (holder,))
        except DBAPIError as error:
            if number_of(error.orig) in _NO_PRIVILEGE:
                _log.warn(
                    "{database}: waiting until the server ends the session of the former process, which has another "
                    "user; for a faster takeover, give both processes the same user",
                    database=self.display_url,
                )
                return False
            if number_of(error.orig) != _NO_SUCH_SESSION:
                raise
        return True

    def lock_authority(self, connection: Connection) -> None:
        self._refuse_galera()
        lock = (self.lock_name(AUTHORITY_LOCK), AUTHORITY_WAIT_S)
        if connection.exec_driver_sql("SELECT GET_LOCK(%s, %s)", lock).scalar() != 1:
            raise DatabaseUnavailableError(f"{self.display_url}: another process has locked the CA of this member")
        session: Any = connection.connection.driver_connection
        session.semi_sync = SemiSync(session, self._report)

    def begin_watching(self, connection: MySQLSession, timeout_s: int) -> None:
        connection.limit_answers(timeout_s)

    def keeps_session(self, error: SQLAlchemyError) -> bool:
        return isinstance(error, DBAPIError) and number_of(error.orig) in _REJECTED

    def is_disk_full(self, error: SQLAlchemyError) -> bool:
        return isinstance(error, DBAPIError) and number_of(error.orig) in DISK_FULL

    def wal_writer(self, connection: Connection) -> Callable[[WALRow], object]:
        session: Any = connection.connection.driver_connection

        def write(row: WALRow) -> None:
            # This sends one packet each way, without a cursor. Hexadecimal digits are much faster to write than
            # escapes.
            number, kind, last_index, payload = row
            try:
                if not insert_wal_row(session, row):
                    session.query(
                        "INSERT INTO raft_log (number, kind, last_index, payload)"
                        f" VALUES ({number}, {kind}, {last_index}, X'{payload.hex()}')"
                    )
                session.semi_sync.check_commit()
            except session.Error as error:
                raise DBAPIError("INSERT INTO raft_log", None, error) from error

        return write

    def unix_time(self, moment: ColumnElement[Any]) -> ColumnElement[Any]:
        return func.timestampdiff(literal_column("MICROSECOND"), "1970-01-01", moment).op("/")(literal_column("1e6"))


def _with_semi_sync(connection: Connection, step: Callable[[SemiSync], None]) -> None:
    """Call ``step`` on the session's :class:`SemiSync`, if it has one.

    The session that writes the state needs no such check, because the state can be repaired from the WAL.
    """
    session: Any = connection.connection.driver_connection
    if session.semi_sync is not None:
        try:
            step(session.semi_sync)
        except session.Error as error:  # SQLAlchemy does not see this error.
            raise OperationalError("COMMIT", None, error) from error
