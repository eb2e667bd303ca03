"""PostgreSQL's own ways to copy a member's database, logical replication and dumps, also after an earlier release."""

from pathlib import Path

from psycopg.errors import InsufficientPrivilege
from sqlalchemy import NullPool, create_engine
from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.pki import ensure_certificates, real_now
from tests.support.servers.launchers.postgresql import UNSAFE, Server, connect
from tests.support.storage.migrations import create_version_1
from twistedkv.app.pki.files.shared import shared_authority
from twistedkv.storage.backend import Batch
from twistedkv.storage.contract import put
from twistedkv.storage.postgresql import dialect as postgresql
from twistedkv.storage.postgresql.log import PostgreSQLWithLog
from twistedkv.storage.sql.backend import SQLBackend

# As earlier releases have left them.
_OLD_IDENTITIES = (
    "ALTER TABLE key_revisions REPLICA IDENTITY DEFAULT; ALTER TABLE schema_version REPLICA IDENTITY DEFAULT"
)
_OLD_AUTHORITY = """
    CREATE TABLE certificate_authority (certificate bytea NOT NULL, key bytea NOT NULL);
    ALTER TABLE certificate_authority ENABLE ROW LEVEL SECURITY;
    INSERT INTO certificate_authority VALUES ('certificate', 'key')"""
_UNIDENTIFIED = """
    SELECT relname FROM pg_class c WHERE relnamespace = 'public'::regnamespace AND relkind = 'r' AND relreplident = 'd'
    AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary)"""


class CopyTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.server = Server(f"{UNSAFE} -c wal_level=logical")
        self.addCleanup(self.server.remove)
        self.session = connect(self.server.url)
        self.addCleanup(self.session.close)
        self.session.execute(
            """CREATE ROLE backup LOGIN; CREATE ROLE bypass LOGIN BYPASSRLS; CREATE ROLE "an%on" LOGIN;
            ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO "an%on", bypass, PUBLIC"""
        )

    def open(self) -> SQLBackend:
        backend = SQLBackend(PostgreSQLWithLog(self.server.url))
        backend.open()
        self.addCleanup(backend.close)
        return backend

    def check_publication(self) -> None:
        """Open the database, and do what changes or deletes rows."""
        self.session.execute("CREATE PUBLICATION everything FOR ALL TABLES")
        backend = self.open()
        backend.write(Batch([put(2, b"a"), put(3, b"a")]))
        backend.sync()
        self.assertEqual(backend.compact(3, 0, 10)[0], 1)
        self.assertEqual(self.session.execute(_UNIDENTIFIED).fetchall(), [])

    def dump_authority(self, role: str) -> int:
        """Read the table as pg_dump does, and count its rows."""
        with connect(self.server.url.set(username=role)) as session:
            session.execute("SET row_security = off")
            return len(session.execute("SELECT * FROM certificate_authority").fetchall())

    def check_authority(self) -> None:
        """Default privileges do not reveal the key, and the member keeps a privilege that is granted later."""
        self.session.execute("GRANT SELECT ON certificate_authority TO backup")
        self.open().close()
        self.assertEqual([self.dump_authority(role) for role in ("backup", "bypass")], [1, 1])
        self.assertRaises(InsufficientPrivilege, self.dump_authority, "an%on")

    def test_new_database_can_be_dumped_and_published(self) -> None:
        """The tables of a new database can be dumped and published."""
        directory = Path(self.mktemp())
        with shared_authority(PostgreSQLWithLog(self.server.url), directory, None, now=real_now()):
            ensure_certificates(directory)
        self.check_authority()
        self.check_publication()

    def test_released_database_is_repaired_when_opened(self) -> None:
        """An earlier release's database is repaired when it is opened, even if the member no longer uses the CA."""
        self.open().close()
        self.session.execute(f"{_OLD_IDENTITIES}; {_OLD_AUTHORITY}")
        self.session.execute(
            'REVOKE ALL ON certificate_authority FROM "an%on";'
            ' GRANT SELECT (certificate, key) ON certificate_authority TO "an%on"'
        )
        self.open().close()
        self.check_authority()
        self.check_publication()

    def test_migration(self) -> None:
        """A publication does not prevent it."""
        create_version_1(create_engine(self.server.url, poolclass=NullPool))
        self.check_publication()

    def test_running_backup(self) -> None:
        """The member starts although it cannot lock a table, and mends that at the next start."""
        self.patch(postgresql, "TABLE_WAIT_S", 0.05)
        self.open().close()
        self.session.execute(_OLD_IDENTITIES)
        with self.session.transaction():
            self.session.execute("LOCK TABLE key_revisions IN ACCESS SHARE MODE")
            self.open().close()
        self.check_publication()

    def test_authority_of_another_program(self) -> None:
        """A table that only has the same name keeps its row security."""
        self.session.execute(_OLD_AUTHORITY.replace("key bytea", "secret bytea"))
        self.open()
        self.assertRaisesRegex(InsufficientPrivilege, "row-level", self.dump_authority, "an%on")
