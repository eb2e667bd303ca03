"""Rows that are written with prepared statements, and with text if that is not possible."""

from contextlib import closing
from typing import Any

from pymysql.constants import COMMAND
from sqlalchemy.exc import DBAPIError
from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.mysql import UNSAFE, OnMySQL, Server, new_database, run
from twistedkv.storage.backend import MAX_MAIN, BackendError, Batch, DatabaseUnavailableError, RevisionRow, pack
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.mysql.inserts import ROWS_PER_STATEMENT
from twistedkv.storage.mysql.log import MySQLWithLog
from twistedkv.storage.mysql.semisync import SemiSync
from twistedkv.storage.mysql.url import parse
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.log.replication import ReplicationReport
from twistedkv.storage.sql.log.rows import WALRow
from twistedkv.storage.sql.schema import raft_log

ALL_BYTES = bytes(range(256))
LARGEST = (1 << 63) - 1
# The protocol has another form of length from each of these sizes on.
VALUES = [(ALL_BYTES * 257)[:size] for size in (0, 1, 250, 251, 255, 256, 65_535, 65_536)]
ODD_ROWS = [
    *(put(number, value[:3_000] + b"\\'", value) for number, value in enumerate(VALUES, 1)),
    RevisionRow(pack(20), b"\0", 0, 0, 0, b"", True),
    RevisionRow(pack(21), b"?", 21, 1, -LARGEST - 1, b"%s\\", False),
    RevisionRow(pack(MAX_MAIN), b"\xff", MAX_MAIN, LARGEST, LARGEST, b"NULL", False),
]
WAL_ROWS = [WALRow(number, 2, LARGEST, value) for number, value in enumerate(VALUES, 1)]


def numbered(count: int, value: bytes = b"v", first: int = 1) -> list[RevisionRow]:
    return [put(number, b"%d" % number, value) for number in range(first, first + count)]


def count_of(connection: Any, command: str) -> int:
    """How often the server has got a command in this session."""
    return int(connection.exec_driver_sql(f"SHOW SESSION STATUS LIKE 'Com_stmt_{command}'").one().Value)


def written_wal(url: str, sql_mode: str = "") -> tuple[list[WALRow], int]:
    """Write WAL_ROWS. Returns the rows of the table, and how many prepared statements were executed."""
    dialect = MySQLWithLog(parse(url))
    with dialect.engine_with(lambda _: None).connect() as connection:
        with dialect.transaction(connection):
            dialect.create_tables(connection, [raft_log])
        connection.exec_driver_sql(f"SET SESSION sql_mode = '{sql_mode}'")
        session: Any = connection.connection.driver_connection
        session.semi_sync = SemiSync(session, ReplicationReport(url))  # as lock_wal() does on a durable server
        write = dialect.wal_writer(connection)
        for row in WAL_ROWS:
            write(row)
        stored = run(url, "SELECT number, kind, last_index, payload FROM raft_log ORDER BY number")
        return list(map(WALRow._make, stored)), count_of(connection, "execute")


def _stale_at_insert(table: str) -> str:
    """A trigger that raises ER_NEED_REPREPARE."""
    return f"CREATE TRIGGER stale BEFORE INSERT ON {table} FOR EACH ROW SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1615"


class PreparedTests(OnMySQL, SynchronousTestCase):
    """Each test has a database on the shared server."""

    def test_all_bytes_and_numbers(self) -> None:
        """Rows are stored exactly, also if a backslash is no escape."""
        backend: Any = self.open_backend()
        for sql_mode in ("STRICT_ALL_TABLES", "NO_BACKSLASH_ESCAPES"):
            backend._connection.exec_driver_sql(f"SET SESSION sql_mode = '{sql_mode}'")
            before = count_of(backend._connection, "execute")
            backend.replace([Batch(ODD_ROWS)])
            self.assertGreater(count_of(backend._connection, "execute"), before)
            self.assertEqual(backend.scan(0, EVERYTHING, 99), ODD_ROWS)

    def test_wal(self) -> None:
        """Each row of the WAL is stored exactly, and committed by one statement."""
        self.assertEqual(written_wal(self.storage, "NO_BACKSLASH_ESCAPES"), (WAL_ROWS, len(WAL_ROWS)))

    def test_statements_are_kept(self) -> None:
        """Batches of any length leave only a few statements on the server."""
        backend: Any = self.open_backend()
        rows: list[RevisionRow] = []
        for count in (*range(1, 20), 255, 256, 257, 700):
            batch = numbered(count, first=len(rows) + 1)
            backend.write(Batch(batch))
            rows += batch
        self.assertEqual(backend.scan(0, EVERYTHING, 9_999), rows)
        self.assertEqual(count_of(backend._connection, "prepare"), len(ROWS_PER_STATEMENT))

    def test_refused_statement(self) -> None:
        """Nothing of a batch remains if one of its later statements fails, and the session goes on."""
        backend = self.open_backend()
        rows = numbered(300)
        self.assertRaises(BackendError, backend.write, Batch([*rows, rows[0]]))
        self.assertEqual(self.select("SELECT COUNT(*) FROM revisions"), [(0,)])
        backend.write(Batch(rows))
        self.assertEqual(backend.scan(0, EVERYTHING, 999), rows)

    def test_new_session(self) -> None:
        """A session that ends during a statement is an outage, and the next one prepares its own statements."""
        backend = self.open_backend()
        backend.write(Batch(numbered(1)))
        self.execute("CREATE TRIGGER ends BEFORE INSERT ON revisions FOR EACH ROW KILL CONNECTION_ID()")
        batch = Batch(numbered(1, first=2))
        self.assertRaises(DatabaseUnavailableError, backend.write, batch)
        self.execute("DROP TRIGGER ends")
        backend.write(batch)
        self.assertEqual(backend.scan(0, EVERYTHING, 9), numbered(2))

    def test_stale_statement(self) -> None:
        """If the server fails to prepare a statement again, as in a series of FLUSH TABLES, the write is repeated."""
        backend = self.open_backend()
        self.execute(_stale_at_insert("revisions"))
        batch = Batch(numbered(1))
        self.assertRaises(DatabaseUnavailableError, backend.write, batch)
        self.execute("DROP TRIGGER stale")
        backend.write(batch)
        self.assertEqual(backend.scan(0, EVERYTHING, 9), numbered(1))

    def test_stale_statement_of_the_wal(self) -> None:
        """The WAL's session keeps its lock then, so a standby does not take over."""
        dialect = MySQLWithLog(parse(self.storage))
        with dialect.engine_with(lambda _: None).connect() as connection:
            with dialect.transaction(connection):
                dialect.create_tables(connection, [raft_log])
            self.execute(_stale_at_insert("raft_log"))
            error = self.assertRaises(DBAPIError, dialect.wal_writer(connection), WAL_ROWS[0])
        self.assertTrue(dialect.keeps_session(error))

    def test_forgotten_statement(self) -> None:
        """If the server has lost a statement but not the connection, the member begins a new session."""
        backend: Any = self.open_backend()
        backend.write(Batch(numbered(1)))
        session = backend._connection.connection.driver_connection
        (statement,) = session._statements.values()
        session._execute_command(COMMAND.COM_STMT_CLOSE, statement.id.to_bytes(4, "little"))
        batch = Batch(numbered(1, first=2))
        self.assertRaises(DatabaseUnavailableError, backend.write, batch)
        backend.write(batch)
        self.assertEqual(backend.scan(0, EVERYTHING, 9), numbered(2))

    def test_rebuilt_table(self) -> None:
        """The statements still work after a defragmentation."""
        backend = self.open_backend()
        backend.write(Batch(numbered(1)))
        while not backend.defragment():
            pass
        backend.write(Batch(numbered(1, first=2)))
        self.assertEqual(backend.scan(0, EVERYTHING, 9), numbered(2))


class LimitTests(SynchronousTestCase):
    """The test has a server of its own."""

    def test_limits_of_the_server(self) -> None:
        """A batch may exceed max_allowed_packet, and rows are sent as text if the server allows too few statements."""
        server = Server([*UNSAFE, "--max-allowed-packet=16M"])
        self.addCleanup(server.remove)
        large = numbered(20, ALL_BYTES * 4_000)
        for allowed, rows, executed in ((99, large, len(large)), (1, ODD_ROWS, 0), (0, ODD_ROWS, 0)):
            run(server.url, f"SET GLOBAL max_prepared_stmt_count = {allowed}")
            backend: Any = SQLBackend(MySQLWithLog(parse(new_database(server.url))))
            with closing(backend):
                backend.open()
                backend.write(Batch(rows))
                self.assertEqual(backend.scan(0, EVERYTHING, 99), rows)
                self.assertEqual(count_of(backend._connection, "execute"), executed)
        self.assertEqual(written_wal(new_database(server.url)), (WAL_ROWS, 0))
