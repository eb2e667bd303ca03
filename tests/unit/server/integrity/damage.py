"""Damage that the check of a database must find in every SQL database."""

from sqlalchemy import create_engine
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.replayed import fill
from twistedkv.server.integrity.check import DatabaseSummary, check_database
from twistedkv.server.integrity.faults import FaultCollector, RepairAction
from twistedkv.state.cluster.levels import OWN_LEVEL
from twistedkv.storage.backend import FROM_KEY, BackendError, pack
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.schema import buckets


class FaultCase(SynchronousTestCase):
    def check(self, backend: SQLBackend) -> tuple[DatabaseSummary | None, FaultCollector]:
        faults = FaultCollector()
        self.progress: list[tuple[int, int]] = []
        content = check_database("it", backend, faults, lambda *done: self.progress.append(done), keyring=None)
        return content, faults


class SQLDamage:
    """A mixin: each test damages a database with SQL."""

    blob: str  # the type of a binary column
    reindex = ("DELETE FROM key_revisions",)
    backend: SQLBackend

    def setUp(self) -> None:
        super().setUp()
        self.backend = self.make_backend()
        self.addCleanup(self.backend.close)
        self.open_filled()

    def open_filled(self) -> None:
        self.backend.open()
        fill(self.backend)

    def run_sql(self, *statements: str) -> None:
        """Change the database while no member uses it."""
        self.backend.close()
        engine = create_engine(self.url)
        with engine.begin() as connection:
            for statement in statements:
                connection.exec_driver_sql(statement)
        engine.dispose()

    def literal(self, text: str) -> str:
        """A binary value in SQL."""
        return f"CAST('{text}' AS {self.blob})"

    def assert_found(self, repair: RepairAction, *texts: str) -> None:
        """Check that these are the faults."""
        _, faults = self.check(self.make_backend())
        self.assertEqual(faults.lines(), [*(f"- {text}" for text in texts), repair.value])

    def test_no_fault(self) -> None:
        """A database without a fault is summed up, also while its member is running."""
        content, faults = self.check(self.make_backend())
        self.assertEqual(faults.lines(), [])
        assert content is not None
        self.assertEqual(content[:3], (5, 8, 8))
        self.assertGreater(content.size_bytes, 10_000)
        self.assertEqual(self.progress, [(8, 8)])

    def test_value(self) -> None:
        """A changed value is found by its checksum."""
        self.run_sql(f"UPDATE revisions SET value = {self.literal('valuE')} WHERE revision = {pack(4)}")
        self.assert_found(
            RepairAction.REPLACE, "the database is damaged: revision 4 in revisions does not match its checksum"
        )

    def test_version(self) -> None:
        """The versions of a key count its changes."""
        self.run_sql(f"UPDATE revisions SET version = 7 WHERE revision = {pack(4)}")
        self.assert_found(
            RepairAction.REPLACE,
            "revisions: revision 4 of key 'a' has version 7 and create revision 2 instead of 2 and 2",
        )

    def test_create_revision(self) -> None:
        """All versions of a key have the revision at which it was created."""
        self.run_sql(f"UPDATE revisions SET create_revision = 3 WHERE revision = {pack(4)}")
        self.assert_found(
            RepairAction.REPLACE,
            "revisions: revision 4 of key 'a' has version 2 and create revision 3 instead of 2 and 2",
        )

    def test_contradictions(self) -> None:
        """A deletion has no version, and no key was created after it was changed."""
        self.run_sql(
            f"UPDATE revisions SET tombstone = (1 = 1) WHERE revision = {pack(2)}",
            f"UPDATE revisions SET create_revision = 9 WHERE revision = {pack(8)}",
        )
        _, faults = self.check(self.make_backend())
        self.assertEqual(
            faults.lines()[:1] + faults.lines()[-2:-1],
            [
                "- revisions: revision 2 of key 'a' contradicts itself",
                "- revisions: revision 8 of key 'f' contradicts itself",
            ],
        )

    def test_deletion_without_a_key(self) -> None:
        """Only a key that exists can be deleted."""
        self.run_sql(f"UPDATE revisions SET key = {self.literal('z')} WHERE revision = {pack(3)}", *self.reindex)
        self.assert_found(RepairAction.REPLACE, "revisions: revision 5 of key 'b' deletes a key that does not exist")

    def test_missing_revisions(self) -> None:
        """No revision after the compact one may be missing, not even the last."""
        self.run_sql(
            f"DELETE FROM revisions WHERE revision IN ({pack(3)}, {pack(5)}, {pack(6)}, {pack(7)}, {pack(8)})",
            *self.reindex,
        )
        self.assert_found(
            RepairAction.REPLACE,
            "revisions: revision 3 is missing",
            "revisions: revision 5 is missing",
            "revisions: revision 6 lacks some of its changes",
            "revisions: revisions 7 to 8 are missing",
        )

    def test_stored_revision(self) -> None:
        """There are no rows after the stored revision."""
        self.run_sql(f"UPDATE bucket_meta SET value = {self.literal('6')} WHERE key = {self.literal('revision')}")
        self.assert_found(
            RepairAction.REPLACE, "revisions: there are rows up to revision 8, but the last write ended at 6"
        )

    def test_wrong_entry(self) -> None:
        """An entry of the index by key has the fields of its row."""
        self.run_sql(f"UPDATE key_revisions SET lease = 5 WHERE revision = {pack(4)}")
        self.assert_found(RepairAction.INDEX, "key_revisions: rows that differ from those in revisions: 1")

    def test_index(self) -> None:
        """The index by key may lag behind, but not have gaps or entries without a row."""
        self.run_sql(f"DELETE FROM key_revisions WHERE revision >= {pack(7)}")
        self.assertEqual(self.check(self.make_backend())[1].lines(), [])
        self.run_sql(
            f"DELETE FROM key_revisions WHERE revision IN ({pack(2)}, {pack(4)})",
            f"INSERT INTO key_revisions (key, revision) VALUES ({self.literal('b')}, {pack(2)})",
        )
        self.assert_found(
            RepairAction.INDEX,
            "key_revisions: missing rows: 2, the first for revision 2",
            "key_revisions: rows that are not in revisions: 1",
        )
        self.run_sql(*self.reindex)  # as the text says
        backend = self.make_backend()
        backend.open()
        self.addCleanup(backend.close)
        self.assertEqual([row.key for row in backend.range_at(b"", FROM_KEY, pack(4))], [b"a", b"b"])
        self.assertEqual(self.check(self.make_backend())[1].lines(), [])

    def test_lease(self) -> None:
        """A key's lease exists."""
        self.run_sql("DELETE FROM bucket_leases")
        self.assert_found(RepairAction.LEASES, "key 'e' has lease 77, which does not exist")

    def test_records(self) -> None:
        """Every record can be decoded, and belongs to its key."""
        for table, damage, text in (
            ("leases", "value = {x}", r"leases: the record .* cannot be read: "),
            ("members", "value = {x}", r"members: the record 'a' cannot be read: "),
            ("members", "key = CASE WHEN key = {a} THEN {c} ELSE key END", "members: the record 'c' .* another member"),
            ("auth_users", "key = {x}", "auth_users: the record 'x' cannot be read: it holds another user"),
            ("auth_roles", "key = {x}", "auth_roles: the record 'x' cannot be read: it holds another role"),
            ("alarms", "key = {x}", "alarms: the record 'x' cannot be read: "),
            ("auth", "value = {x}", "auth: the record 'authRevision' cannot be read: it has 1 bytes"),
            ("directory", "value = {x}", "directory: the record .* is too short"),
            ("directory_events", "key = {x}", "directory: b'x' is not an index"),
        ):
            with self.subTest(table):
                saved = f"CREATE TABLE saved AS SELECT * FROM bucket_{table}"
                literals = {name: self.literal(name) for name in ("a", "c", "x")}
                self.run_sql(saved, f"UPDATE bucket_{table} SET {damage.format(**literals)}")
                _, faults = self.check(self.make_backend())
                self.assertRegex(faults.lines()[0], f"^- {text}")
                self.assertEqual(faults.lines()[-1], RepairAction.REPLACE.value)
                self.run_sql(
                    f"DELETE FROM bucket_{table}", f"INSERT INTO bucket_{table} SELECT * FROM saved", "DROP TABLE saved"
                )
        self.assertEqual(self.check(self.make_backend())[1].lines(), [])

    def test_marks(self) -> None:
        """The numbers that tell where the log continues are there, and fit each other."""
        meta = f"UPDATE bucket_meta SET value = {{}} WHERE key = {self.literal('applied_term')}"
        self.run_sql(meta.format(self.literal("-1")))
        self.assert_found(
            RepairAction.REPLACE, "meta: the record 'applied_term' cannot be read: '-1' is not a valid number"
        )
        self.run_sql(
            meta.format(self.literal("3")),
            f"INSERT INTO bucket_meta (key, value) VALUES ({self.literal('compact_revision')}, {self.literal('9')})",
            f"DELETE FROM bucket_meta WHERE key = {self.literal('applied_index')}",
        )
        self.assert_found(
            RepairAction.REPLACE,
            "meta: the record 'applied_index' is missing",
            "meta: compact_revision is 9, but revision is only 8",
        )

    def test_members(self) -> None:
        """A cluster has members, and none of them was removed."""
        self.run_sql("INSERT INTO bucket_members_removed (key, value) SELECT key, value FROM bucket_members")
        self.assert_found(
            RepairAction.REPLACE,
            "members: member a is also in members_removed",
            "members: member b is also in members_removed",
        )
        self.run_sql("DELETE FROM bucket_members_removed", "DELETE FROM bucket_members")
        self.assert_found(RepairAction.REPLACE, "members: there is no voting member")

    def test_later_cluster(self) -> None:
        """A cluster of later releases needs a later release."""
        key = self.literal("twistedkvFeatureLevel")
        self.run_sql(f"INSERT INTO bucket_cluster (key, value) VALUES ({key}, {self.literal('99')})")
        self.assert_found(
            RepairAction.UPGRADE, f"cluster: it has feature level 99, and this release supports {OWN_LEVEL}"
        )

    def test_times(self) -> None:
        """Time does not go back, and no revision after the last one has a time."""
        self.run_sql(
            "DELETE FROM revision_times", "INSERT INTO revision_times VALUES (2, 100), (4, 99), (5, 101), (9, 102)"
        )
        self.assert_found(
            RepairAction.TIMES,
            "revision_times: revision 4 is not later than revision 2",
            "revision_times: revision 9 has a time, but the last one is 8",
        )

    def test_no_lesser_repair_beside_damage(self) -> None:
        """Old records make the times look wrong, too, but deleting those would repair nothing."""
        self.run_sql(
            "DELETE FROM revision_times",
            "INSERT INTO revision_times VALUES (8, 100)",
            f"UPDATE bucket_meta SET value = {self.literal('6')} WHERE key = {self.literal('revision')}",
        )
        self.assert_found(
            RepairAction.REPLACE,
            "revisions: there are rows up to revision 8, but the last write ended at 6",
            "revision_times: revision 8 has a time, but the last one is 6",
        )

    def test_no_version(self) -> None:
        """An empty ``schema_version`` is damage."""
        self.run_sql("DELETE FROM schema_version")
        _, faults = self.check(self.make_backend())
        self.assertIn("schema_version is empty", faults.lines()[0])
        self.assertEqual(faults.lines()[1:], [RepairAction.REPLACE.value])

    def test_tables(self) -> None:
        """A missing table is named."""
        self.run_sql("DROP TABLE bucket_auth")
        self.assert_found(RepairAction.REPLACE, "the table bucket_auth is missing")

    def test_later_schema(self) -> None:
        """The tables of a later release are not interpreted."""
        self.run_sql("UPDATE schema_version SET version = 99")
        self.assertIn(
            "written by a newer release", str(self.assertRaises(BackendError, self.check, self.make_backend()))
        )

    def test_earlier_schema(self) -> None:
        """The tables of an earlier release are checked as they are, and not migrated."""
        names = [table.name for table in buckets.values() if "directory" not in table.name]
        views = ("keys", "history", "leases", "directory", "members", "store")  # some have the names of old tables
        self.run_sql(
            *(f"DROP VIEW IF EXISTS {name}" for name in views),
            "DROP TABLE revision_times",
            "DROP TABLE bucket_directory",
            "DROP TABLE bucket_directory_events",
            f"DELETE FROM bucket_meta WHERE key = {self.literal('directory_index')}",
            *(f"ALTER TABLE {name} RENAME TO {name.removeprefix('bucket_')}" for name in names),
            "UPDATE schema_version SET version = 1",
        )
        content, faults = self.check(self.make_backend())
        self.assertEqual((content and content.rows, faults.lines()), (8, []))
        self.run_sql("DELETE FROM leases")
        self.assert_found(RepairAction.LEASES, "key 'e' has lease 77, which does not exist")

    def test_many_faults(self) -> None:
        """Only the first faults are listed, and the others counted."""
        self.run_sql("UPDATE revisions SET version = 0 WHERE tombstone = (1 = 0)")
        _, faults = self.check(self.make_backend())
        self.assertEqual((faults.count, len(faults.lines()), faults.lines()[-2]), (8, 7, "- and 3 more"))
