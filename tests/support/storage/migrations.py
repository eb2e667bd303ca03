"""Migrations of databases that earlier releases have written, also beside the tables of other programs."""

import signal

from sqlalchemy import Engine, MetaData, NullPool, create_engine, insert, inspect, select, text

from tests.support.storage.databases import OnDatabase, run_python
from twistedkv.storage.backend import BackendError, Batch, Bucket, pack
from twistedkv.storage.columns import FIELDS
from twistedkv.storage.contract import EVERYTHING, FROM_KEY, put, tombstone
from twistedkv.storage.sql import schema
from twistedkv.storage.sql.schema import VERSION, metadata, schema_version

MIGRATE_AND_DIE = """
import os, signal, sys
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.sql import schema

last = schema.MIGRATIONS[schema.VERSION]

def die(connection):
    last(connection)
    os.kill(os.getpid(), signal.SIGKILL)

schema.MIGRATIONS[schema.VERSION] = die
open_backend(sys.argv[1]).open()
"""

# These statements turn the tables of records into those of versions 1 to 4, once the views are gone.
WITHOUT_FIELDS = [
    f"ALTER TABLE bucket_{bucket.value} DROP COLUMN {name}"
    for bucket, fields in FIELDS.items()
    for name in fields.types
]
NARROW_INDEX = [  # These statements turn key_revisions into the table of versions 1 to 3.
    f"ALTER TABLE key_revisions DROP COLUMN {name}" for name in ("create_revision", "version", "lease", "value_bytes")
]
ROWS = [put(1, b"a"), put(2, b"b", b"", lease=-7), put(3, b"c"), tombstone(4, b"c"), put(5, b"a", b"12", version=2)]


def create_version_1(engine: Engine) -> None:
    """Create the tables of the first schema, with a member."""
    new = {Bucket.DIRECTORY.value, Bucket.DIRECTORY_EVENTS.value, "revision_times", "view_queries"}
    before = MetaData()
    for table in metadata.tables.values():
        name = table.name.removeprefix("bucket_")
        if name not in new:
            table.to_metadata(before, name=name)
    with engine.connect() as connection, connection.begin():
        before.create_all(connection)
        if engine.dialect.name == "postgresql":
            connection.execute(text("ALTER TABLE key_revisions DROP CONSTRAINT key_revisions_pkey"))
            connection.execute(
                text("CREATE INDEX key_revisions_head ON key_revisions (substring(key, 1, 1024), revision)")
            )
        for statement in NARROW_INDEX:
            connection.execute(text(statement))
        connection.execute(insert(schema_version).values(version=1))
        connection.execute(insert(before.tables["members"]).values(key=b"id", value=b"member"))
        for statement in WITHOUT_FIELDS:
            if "directory" not in statement:
                connection.execute(text(statement.replace("bucket_", "")))


class MigrationCases(OnDatabase):
    """A mixin for backend tests: migration of the databases of earlier releases."""

    def test_version_1_gets_a_directory(self) -> None:
        """The migrations add the newer tables, keep all data, and run only once."""
        engine = self.create_version_1()
        node = {b"/1": b"node"}
        for found in ({}, node):
            backend = self.open_backend()
            self.assertEqual(backend.records(Bucket.MEMBERS), {b"id": b"member"})
            self.assertEqual(backend.records(Bucket.DIRECTORY), found)
            self.assertEqual(backend.records(Bucket.DIRECTORY_EVENTS), {})
            backend.write(Batch(records={(Bucket.DIRECTORY, b"/1"): b"node"}))
            backend.close()
        with engine.connect() as connection:
            versions = connection.execute(select(schema_version.c.version)).scalars().all()
            self.assertLessEqual({"keys", "members"}, set(inspect(connection).get_view_names()))
        self.assertEqual(versions, [VERSION])

    def test_tables_of_other_programs(self) -> None:
        """A table and a view of another program stay as they are, although the member has the same names for others."""
        engine = self.create_version_1()
        with engine.connect() as connection, connection.begin():
            connection.execute(text("CREATE TABLE directory (phone text)"))
            connection.execute(text("INSERT INTO directory VALUES ('555')"))
            connection.execute(text("CREATE VIEW keys AS SELECT phone AS key FROM directory"))
        backend = self.make_backend()
        self.addCleanup(backend.close)
        for _ in range(2):
            backend.open()
            self.assertEqual(backend.records(Bucket.DIRECTORY), {})
            self.assertEqual(backend.records(Bucket.MEMBERS), {b"id": b"member"})
            backend.close()
            with engine.connect() as connection:
                self.assertEqual(
                    connection.execute(text("SELECT phone, key FROM directory, keys")).all(), [("555",) * 2]
                )

    def test_names_that_another_program_uses(self) -> None:
        """The member names the table or view that is in its way, and changes nothing."""
        engine = create_engine(self.url, poolclass=NullPool)
        for kind, name, columns in (
            ("TABLE", "schema_version", "'1.2' AS version, 1 AS installed_rank"),
            ("TABLE", "schema_version", "2 AS version"),
            ("TABLE", "schema_version", "1 AS id"),
            ("VIEW", "schema_version", "3 AS version"),
            ("TABLE", "revisions", "1 AS id"),
            ("VIEW", "Revisions", "1 AS id"),
            ("TABLE", "bucket_meta", "'a' AS key, 'b' AS value"),
        ):
            with self.subTest(name=name, columns=columns), engine.connect() as connection:
                connection.execute(text(f"CREATE {kind} {name} AS SELECT {columns}"))
                connection.commit()
                backend = self.make_backend()
                for use in (backend.open, backend.reading().__enter__):
                    self.assertRegex(str(self.assertRaises(BackendError, use)), f"another program .* {name.lower()};")
                rows = [connection.execute(text(f"SELECT {each}")).all() for each in (f"* FROM {name}", columns)]
                self.assertEqual(*rows)
                connection.execute(text(f"DROP {kind} {name}"))
                connection.commit()
                self.assertEqual(inspect(connection).get_table_names(), [])

    def test_name_that_a_migration_needs(self) -> None:
        """A migration does not take over the table of another program."""
        with self.create_version_1().connect() as connection, connection.begin():
            connection.execute(text("CREATE TABLE revision_times (id integer)"))
        error = self.assertRaises(BackendError, self.make_backend().open)
        self.assertRegex(str(error), "another program .* revision_times;")

    def test_version_1_lacks_a_key(self) -> None:
        """That is found under the table's former name, and nothing is migrated."""
        self.create_version_1()
        self.execute("CREATE TABLE copy AS SELECT * FROM meta", "DROP TABLE meta", "ALTER TABLE copy RENAME TO meta")
        with self.make_backend().reading() as reader:
            self.assertEqual(len(reader.missing_keys()), 1)
        self.assertRaises(BackendError, self.make_backend().open)
        self.assertEqual(self.select("SELECT version FROM schema_version"), [(1,)])

    def test_killed(self) -> None:
        """If a process is killed while it migrates, the next start finds the old tables, and migrates them."""
        engine = self.create_version_1()
        self.assertEqual(run_python(MIGRATE_AND_DIE, self.storage), (-signal.SIGKILL, ""))
        self.assertEqual(self.select("SELECT value FROM members"), [(b"member",)])
        self.assertNotIn("lease", [column["name"] for column in inspect(engine).get_columns("key_revisions")])
        self.assertEqual(self.open_backend().records(Bucket.MEMBERS), {b"id": b"member"})

    def test_version_3_gets_a_wider_index(self) -> None:
        """An index that lags and has a gap is written again, in steps. Other programs' views of it keep working."""
        self.patch(schema, "MIGRATED_ROWS", 2)
        self.create_version_3()
        self.execute(
            f"DELETE FROM key_revisions WHERE revision IN ({pack(2)}, {pack(5)})",
            "CREATE VIEW mine AS SELECT revision FROM key_revisions",
        )
        backend = self.open_backend()
        self.assertEqual(self.select("SELECT count(*) FROM mine"), [(5,)])
        self.assertEqual(self.select("SELECT key FROM keys ORDER BY key"), [("a",), ("b",)])
        columns = backend.columns_at(b"", FROM_KEY, EVERYTHING, 0)
        self.assertEqual(columns, ([pack(5), pack(2)], [b"a", b"b"], [5, 2], [2, 1], [0, -7], [2, 0]))

    def test_version_3_is_read_as_it_is(self) -> None:
        """A reader neither needs nor makes the migration."""
        self.create_version_3()
        with self.make_backend().reading() as reader:
            self.assertEqual((reader.version, reader.missing_tables(), reader.index_gaps()), (3, [], (0, 0, 0)))
            self.assertEqual(reader.wrong_entries(), 0)
            self.assertEqual(reader.scan_page(0, EVERYTHING, 10, 7), (ROWS[:2], True))

    def create_version_3(self) -> None:
        """Create the tables of the third schema, with ``ROWS``."""
        backend = self.open_backend()
        backend.replace([Batch(ROWS)])
        backend.close()
        self.execute(*NARROW_INDEX, "UPDATE schema_version SET version = 3")

    def create_version_1(self) -> Engine:
        """Create the tables of the first schema. Returns other connections to the database."""
        engine = create_engine(self.url, poolclass=NullPool)
        create_version_1(engine)
        return engine
