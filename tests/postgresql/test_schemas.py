"""A member uses the tables of one schema, whatever else ``search_path`` leads to."""

from contextlib import closing
from pathlib import Path
from uuid import uuid4

from twisted.trial.unittest import SynchronousTestCase

from tests.postgresql.logcase import ScratchDatabase
from tests.support.security.pki import ensure_certificates, real_now
from tests.support.storage.walcase import entries
from twistedkv.app.pki.files.shared import shared_authority
from twistedkv.storage.backend import BackendError, Batch, Bucket, DamagedError
from twistedkv.storage.contract.log.case import persist
from twistedkv.storage.postgresql.log import PostgreSQLWithLog
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.checks.tables import recreate_tables
from twistedkv.storage.sql.log.dialect import MemberLock
from twistedkv.storage.sql.log.lockmonitor import LockMonitor
from twistedkv.storage.sql.log.table import WALDatabase
from twistedkv.storage.wal.format import RecoveredLog


class SearchPathTests(SynchronousTestCase):
    """Another member has its state, its WAL and its CA in a schema."""

    def setUp(self) -> None:
        self.own, self.other = ScratchDatabase(), ScratchDatabase()
        self.other_authority = self.authority(self.other.dialect())
        WALDatabase(self.other.dialect(), keyring=None).create(RecoveredLog(b"other"))
        self.other_state = self.open_state(self.other.dialect())
        self.other_state.write(Batch(records={(Bucket.META, b"name"): b"other"}))

    def with_path(self, *schemas: str) -> PostgreSQLWithLog:
        return PostgreSQLWithLog(self.own.url.update_query_dict({"options": f"-csearch_path={','.join(schemas)}"}))

    def both(self) -> PostgreSQLWithLog:
        return self.with_path(self.own.name, self.other.name)

    def open_state(self, dialect: PostgreSQLWithLog) -> SQLBackend:
        backend = SQLBackend(dialect)
        self.addCleanup(backend.close)
        backend.open()
        return backend

    def authority(self, dialect: PostgreSQLWithLog) -> bytes:
        directory = Path(self.mktemp())
        with shared_authority(dialect, directory, None, now=real_now()):
            return ensure_certificates(directory).ca.certificate.read_bytes()

    def assert_refused(self, dialect: PostgreSQLWithLog) -> None:
        """No part of a member begins, and the error names the other schema."""

        def read() -> None:
            with SQLBackend(dialect).reading():
                pass

        wal = WALDatabase(dialect, keyring=None)
        for call in (
            *(SQLBackend(dialect).open, read, wal.exists, wal.open, LockMonitor(dialect).held),
            *(lambda: recreate_tables(dialect), lambda: self.authority(dialect)),
        ):
            error = self.assertRaises(BackendError, call)
            self.assertNotIsInstance(error, DamagedError)  # which would be healed
            self.assertIn(f"schema {self.other.name}", str(error))

    def test_member_in_a_later_schema_is_not_taken_over(self) -> None:
        """A member in a later schema is neither taken over nor hidden by an empty one, also if the first is missing."""
        self.assert_refused(self.both())
        self.assert_refused(self.with_path("missing", self.other.name))
        self.assertEqual(self.own.execute(f"SELECT FROM pg_tables WHERE schemaname = '{self.own.name}'"), [])

    def test_entries_that_are_skipped(self) -> None:
        """A role need not have a schema, the system's schema does not count, and names are read as the server does."""
        for path in (('"$user"', self.other.name.upper()), ("pg_catalog", f'"{self.other.name}"', self.own.name)):
            self.assertTrue(WALDatabase(self.with_path(*path), keyring=None).exists())

    def test_tables_in_two_schemas(self) -> None:
        """A state without its WAL is refused, and so is a WAL without its state."""
        self.other.execute(f"ALTER TABLE raft_log SET SCHEMA {self.own.name}")
        self.assert_refused(self.both())
        self.own, self.other = self.other, self.own
        self.assert_refused(self.both())

    def test_side_by_side(self) -> None:
        """A member that has its tables sees no lock, WAL or CA of the other, and its healing leaves the other alone."""
        self.open_state(self.own.dialect()).close()
        other_wal, _ = WALDatabase(self.other.dialect(), keyring=None).open()
        self.addCleanup(other_wal.close)
        dialect = self.both()
        with closing(LockMonitor(dialect)) as monitor:
            self.assertNotIn(MemberLock.WAL, monitor.held())
        self.assertFalse(WALDatabase(dialect, keyring=None).exists())
        self.assertNotEqual(self.authority(dialect), self.other_authority)
        self.own.execute("DROP TABLE revisions, key_revisions, bucket_meta CASCADE")
        recreate_tables(dialect)
        self.assertNotIn(b"name", self.open_state(dialect).records(Bucket.META))
        self.assertEqual(self.other_state.records(Bucket.META)[b"name"], b"other")

    def test_tables_of_another_program(self) -> None:
        """In a later schema, they are no obstacle even with a member's names."""
        foreign = ScratchDatabase()
        foreign.execute("CREATE TABLE revisions (page int); CREATE TABLE schema_version (version int)")
        self.open_state(self.with_path(self.own.name, foreign.name))
        self.assertEqual(foreign.execute("SELECT * FROM schema_version"), [])

    def test_schema_of_the_role_is_created_later(self) -> None:
        """A running member stays where it is, also after it has lost its session. The next start is refused."""
        role = f"role_{uuid4().hex}"
        self.own.execute(f"CREATE ROLE {role} SUPERUSER")
        self.addCleanup(self.own.execute, f"DROP ROLE {role}")
        url = self.own.url.update_query_dict({"options": f'-crole={role} -csearch_path="$user",{self.other.name}'})
        wal, _ = WALDatabase(PostgreSQLWithLog(url), keyring=None).open()
        self.addCleanup(wal.close)
        self.own.execute(f"CREATE SCHEMA {role}")
        self.other.end_wal_session()
        persist(wal, None, entries(1, 1))
        self.assert_refused(PostgreSQLWithLog(url))
