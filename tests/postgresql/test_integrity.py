"""The check of a database finds each kind of damage in PostgreSQL, also in the WAL."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.postgresql.schemacase import OnPostgreSQL
from tests.support.servers.launchers.postgresql import Server, connect, new_schema
from tests.support.storage.checksums import ChecksumCases
from tests.support.storage.walcase import log_for
from tests.unit.server.integrity.damage import FaultCase, SQLDamage
from twistedkv.server.ids import META_MEMBER, owner_records
from twistedkv.server.integrity.faults import RepairAction
from twistedkv.state.apply import META_APPLIED_INDEX, META_APPLIED_TERM, META_INSTALLED
from twistedkv.storage.backend import BackendError, Batch, Bucket, DamagedError
from twistedkv.storage.postgresql.log import PostgreSQLWithLog
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.checks.tables import recreate_tables
from twistedkv.storage.sql.log import table as logtable
from twistedkv.storage.sql.log.table import WALDatabase


class PostgreSQLCheckTests(SQLDamage, FaultCase):
    """The check of a PostgreSQL database."""

    blob = "BYTEA"

    def setUp(self) -> None:
        self.url = new_schema()
        super().setUp()

    def make_backend(self) -> SQLBackend:
        return SQLBackend(PostgreSQLWithLog(self.url))

    def create_wal(self, last: int, snapshot: int = 0, differences: dict[bytes, bytes] | None = None) -> None:
        """Put a log with the entries up to ``last`` into the database, instead of the one that is there."""
        self.run_sql("DROP TABLE IF EXISTS raft_log, raft_log_owner")
        self.patch(logtable, "RECORD_BYTES", 100)  # so that it has several rows
        with self.make_backend().reading() as reader:
            meta = reader.records(Bucket.META)
        contents = log_for({**meta, **(differences or {})}, last, snapshot)
        WALDatabase(PostgreSQLWithLog(self.url), keyring=None).create(contents)

    def test_log(self) -> None:
        """A log in the database has no gaps, and continues the state in the other tables."""
        applied = int(self.backend.records(Bucket.META)[META_APPLIED_INDEX])
        for last in (applied, applied + 100):
            self.create_wal(last)
            self.assertEqual(self.check(self.make_backend())[1].lines(), [])
        self.run_sql("DELETE FROM raft_log WHERE number = 4")
        self.assert_found(RepairAction.REPLACE, "raft_log: row 5: it follows row 3")
        self.create_wal(applied - 1)
        text = "raft_log: it has entries {} to {}, but the other tables are at {}"
        self.assert_found(RepairAction.REPLACE, text.format(1, applied - 1, applied))
        self.create_wal(applied + 9, applied + 1)
        self.assert_found(RepairAction.REPLACE, text.format(applied + 2, applied + 9, applied))

    def test_log_of_another_history(self) -> None:
        """A log that has the applied index may still be that of another member, or of another copy of this one."""
        self.backend.write(Batch(records={(Bucket.META, name): text for name, text in owner_records(1, 2).items()}))
        applied = int(self.backend.records(Bucket.META)[META_APPLIED_INDEX])
        for difference, fact in (({META_MEMBER: b"bad"}, "another member"), ({META_APPLIED_TERM: b"99"}, "term")):
            self.create_wal(applied, differences=difference)
            self.assertIn(fact, self.check(self.make_backend())[1].lines()[0])

    def test_interrupted_installation(self) -> None:
        """After a crash, the log may not have noted yet that a snapshot was installed."""
        applied = int(self.backend.records(Bucket.META)[META_APPLIED_INDEX])
        self.create_wal(applied - 1)
        values = f"({self.literal(META_INSTALLED.decode())}, {self.literal(str(applied))})"
        self.run_sql(f"INSERT INTO bucket_meta (key, value) VALUES {values}")
        self.assertEqual(self.check(self.make_backend())[1].lines(), [])

    def test_only_a_log(self) -> None:
        """A member that was killed at once has written only its log."""
        self.backend.replace(())
        self.create_wal(3)
        self.assertIn("only in its Raft log", str(self.assertRaises(BackendError, self.check, self.make_backend())))


class ChecksumTests(ChecksumCases, OnPostgreSQL, SynchronousTestCase):
    """Damage to the tables."""


class DamagedFileTests(SynchronousTestCase):
    """Files of the server that a member reads as soon as it opens its database."""

    def test_tables_are_usable_again(self) -> None:
        """A corrupt or missing file is damage, and healing can still open the database to fill it."""
        server = Server()
        self.addCleanup(server.remove)
        backend = SQLBackend(PostgreSQLWithLog(server.url))
        self.addCleanup(backend.close)
        backend.open()
        for relation, damage in (
            ("revisions_pkey", lambda path: path.write_bytes(b"\xff" * path.stat().st_size)),
            ("revisions", Path.unlink),
        ):
            backend.close()
            with connect(server.url) as connection:
                [(file,)] = connection.execute("SELECT pg_relation_filepath(%s)", (relation,))
                connection.execute("CHECKPOINT")
            server.stop()
            damage(server.data / str(file))
            server.start()
            self.assertRaises(DamagedError, backend.open)
            recreate_tables(backend.dialect)
            backend.open()
            backend.replace(())
