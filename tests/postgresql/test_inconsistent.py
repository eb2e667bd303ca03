"""Tables from different moments in PostgreSQL."""

from tests.postgresql.schemacase import OnPostgreSQL
from tests.support.members.repair import RepairCase
from tests.support.storage.inconsistent import ServerInconsistentTablesCases
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import Backend, BackendError


class InconsistentTablesTests(ServerInconsistentTablesCases, OnPostgreSQL, RepairCase):
    def make_backend(self) -> Backend:
        return open_backend(self.storage, "")  # with the dialect that reads the log

    def test_missing_keys_and_tables(self) -> None:
        """``pg_restore --clean`` drops the keys before the tables. A repair leaves the remaining tables as they are."""
        self.begin()
        self.remove_keys("bucket_leases")
        self.execute("DROP TABLE schema_version")
        self.assertRaises(BackendError, self.make_backend().recreate_tables)
        self.assertEqual(self.select("SELECT count(*) FROM bucket_leases"), [(2,)])

    def test_invalid_indexes(self) -> None:
        """An invalid index does not count, even that of a primary key. An operator's own one is no fault."""
        self.begin()
        self.execute("CREATE INDEX mine ON revisions (lease)")
        for faults, index in enumerate(("mine", "key_revisions_head", "bucket_meta_pkey")):
            self.execute(f"UPDATE pg_index SET indisvalid = false WHERE indexrelid = '{index}'::regclass")
            self.assertEqual(self.faults(), faults)
        self.assert_incomplete(2)
