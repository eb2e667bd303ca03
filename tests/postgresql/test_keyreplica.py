"""The copy of the keys that a standby has, beside a member of the test that changes the database."""

from tests.postgresql.logcase import OnServer
from tests.support.servers.cases.keyreplica import KeyReplicaMixin
from tests.support.servers.launchers.postgresql import connect, new_schema
from twistedkv.state.apply import META_INSTALLED
from twistedkv.storage.backend import Batch, Bucket
from twistedkv.storage.mvcc.store import META_REVISION
from twistedkv.storage.postgresql import dialect as postgresql
from twistedkv.storage.postgresql.log import PostgreSQLWithLog
from twistedkv.storage.sql.log.keyreplica import KeyReplica, ReplicaError


class KeyReplicaTests(KeyReplicaMixin, OnServer):
    def test_replaced_rows(self) -> None:
        """When a snapshot has replaced all rows, the keys are loaded again, also if the table has the same file."""
        member = self.member()
        member.put(b"a")
        member.catch_up()
        row = member.backend.scan(0, 1 << 62, 1)[0]
        records = {(Bucket.META, META_REVISION): b"2", (Bucket.META, META_INSTALLED): b"5"}
        with connect(member.scratch.url) as reader:
            self.patch(postgresql, "WHOLE_TABLE_WAIT_S", 0.01)
            reader.execute("BEGIN")
            reader.execute("TABLE revisions")  # prevents TRUNCATE
            member.backend.replace([Batch(rows=[row._replace(key=b"b")], records=records)])
        self.assertIn("replaced", str(self.assertRaises(ReplicaError, member.catch_up)))
        member.catch_up()
        self.assertEqual(member.finish(), [b"b"])

    def test_uncertain_contents(self) -> None:
        """If the rows were replaced, or are not those of the locked database, finish() returns nothing."""
        member = self.member()
        member.put(b"a")
        member.catch_up()
        with connect(member.scratch.url) as other:
            other.execute("CREATE TABLE copy AS TABLE revisions")
            other.execute("TRUNCATE revisions")
            other.execute("INSERT INTO revisions TABLE copy")
        self.assertIsNone(member.replica.finish())
        member.catch_up()
        member.backend.close()
        self.assertIsNone(member.replica.finish())

    def test_lost_session(self) -> None:
        """After a lost connection, everything is loaded again, because it may lead to another server."""
        member = self.member()
        member.put(b"a")
        member.catch_up()
        with connect(member.scratch.url) as other:
            readers = "FROM pg_stat_activity WHERE query LIKE '%bucket_meta%' AND query NOT LIKE '%pg_stat%'"
            other.execute(f"SELECT pg_terminate_backend(pid, 5000) {readers} AND state = 'idle'")
        self.assertRaises(ReplicaError, member.catch_up)
        member.put(b"b")
        self.assertEqual(member.finish(), [b"a", b"b"])

    def test_database_without_tables(self) -> None:
        """The first process may not have created its tables yet, or have others."""
        replica = KeyReplica(PostgreSQLWithLog(new_schema()), 0, META_INSTALLED)
        self.assertRaises(ReplicaError, replica.update)
        member = self.member()
        with connect(member.scratch.url) as other:
            other.execute("UPDATE schema_version SET version = version - 1")
        self.assertIn("another release", str(self.assertRaises(ReplicaError, member.catch_up)))
