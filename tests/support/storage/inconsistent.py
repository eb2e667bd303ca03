"""A member whose tables are from different moments, as after a bad dump or restore, on every SQL database."""

from contextlib import closing
from pathlib import Path

from tests.support.members.repair import SHORT_LOG, Machine, RepairCase
from tests.support.security.encryption import OLD, write_keys
from tests.support.storage.databases import OnDatabase
from twistedkv.app.data.storagecopy import StorageLocation, copy_storage
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.server.integrity.check import check_database
from twistedkv.server.integrity.faults import FaultCollector
from twistedkv.server.snapshot.load import load_state
from twistedkv.storage.backend import BackendError, Batch, Bucket, DamagedError, pack
from twistedkv.storage.copying import batches_of
from twistedkv.storage.mvcc.consistency import META_LAST_ROW, META_LAST_TIME, META_LAST_VALUE, MixedStateError
from twistedkv.storage.mvcc.store import META_LIVE
from twistedkv.storage.sql.commits import DatabaseChangedError
from twistedkv.storage.sql.schema import STATE

TABLES = [table.name for table in STATE]
ROWS = ["revisions", "key_revisions"]
RECORDS = [name for name in TABLES if name.startswith("bucket_")]


class InconsistentTablesCases(OnDatabase):
    """A mixin for a :class:`RepairCase`."""

    def begin(self: RepairCase, options: dict[str, str] | None = None) -> Machine:
        """Run a member, and save its tables as "old" and, after more changes, as "new". Leaves it stopped."""
        (self.machine,) = self.cluster(1, {"storage": self.storage, **(options or {})}, in_memory=False)
        self.propose(lease_grant=pb.LeaseGrantRequest(ID=1, TTL=1000))
        self.stop_and_save("old")
        self.start()
        self.propose(lease_grant=pb.LeaseGrantRequest(ID=2, TTL=1000))
        self.propose(auth_role_add=pb.AuthRoleAddRequest(name="reader"))
        for _ in range(3):
            self.run_for(1)
            self.put(1)
        self.stop_and_save("new")
        return self.machine

    def propose(self, **request: object) -> None:
        proposed = self.leader().member.requests.proposer.propose_request(InternalRaftRequest(**request))
        self.until(lambda: proposed.called)
        self.successResultOf(proposed)

    def start(self) -> None:
        self.machine.service.startService()
        self.assert_whole()

    def refusal(self) -> BaseException:
        failed = self.machine.service.when_failed()
        self.machine.service.startService()
        self.until(lambda: failed.called)
        self.stop(self.machine)
        return self.successResultOf(failed)

    def stop_and_save(self, moment: str) -> None:
        reading = self.machine.member.state.database.run_after_flush(lambda each: each.count_at(b"a", None, pack(999)))
        self.until(lambda: reading.called and not reading.paused)  # which has completed key_revisions
        self.stop(self.machine)
        self.save(moment, TABLES)

    def save(self, moment: str, tables: list[str]) -> None:
        self.execute(*(f"CREATE TABLE {moment}_{table} AS SELECT * FROM {table}" for table in tables))

    def restore(self, moment: str, tables: list[str]) -> None:
        steps = ("DELETE FROM {table}", "INSERT INTO {table} SELECT * FROM {moment}_{table}")
        self.execute(*(step.format(table=table, moment=moment) for table in tables for step in steps))

    def faults(self) -> int:
        faults = FaultCollector()
        check_database("kv", self.make_backend(), faults, lambda *_: None, None)
        return faults.count

    def load(self) -> None:
        with closing(self.make_backend()) as backend:
            backend.open()
            load_state(backend, self.machine.config)

    def copy(self) -> None:
        target = StorageLocation(f"sqlite:///{Path(self.mktemp()).resolve()}")
        copy_storage(StorageLocation(self.storage), target, data_dir=None, keyring=None, progress=lambda *_: None)

    def assert_found(self, case: object) -> None:
        with self.subTest(case=case):
            self.assertRaises(DamagedError, self.load)
            self.assertGreater(self.faults(), 0)
            self.assertRaises(DamagedError, self.copy)

    def remove_keys(self, table: str) -> None:
        """Replace a table with a copy that has its rows, but no keys and indexes."""
        cascade = "" if self.storage.startswith("sqlite") else "CASCADE"
        self.execute(f"DROP TABLE {table} {cascade}", f"CREATE TABLE {table} AS SELECT * FROM new_{table}")

    def assert_incomplete(self, faults: int) -> None:
        self.assertEqual(self.faults(), faults)
        self.assertIsInstance(self.refusal(), BackendError)
        self.assertEqual(self.machine.replacements, 0)

    def test_missing_keys(self) -> None:
        """A start and a check find each table without its key. Nothing is repaired, as a restore may be running."""
        self.begin()
        self.remove_keys("bucket_meta")
        self.assert_incomplete(1)
        self.assertRaises(BackendError, self.copy)
        for table in TABLES:
            self.remove_keys(table)
        self.assert_incomplete(len(TABLES) + 1)  # revision_times also has an index
        self.execute("DELETE FROM schema_version")
        self.assertNotIsInstance(self.assertRaises(BackendError, self.load), DamagedError)

    def test_missing_index(self) -> None:
        """An index counts under any name, and further ones do no harm."""
        self.begin()
        table = " ON revision_times" if self.storage.startswith("mysql") else ""
        self.execute(f"DROP INDEX revision_times_second{table}", "CREATE INDEX mine ON revision_times (revision)")
        self.assert_incomplete(1)
        self.execute("CREATE INDEX renamed ON revision_times (second)")
        self.assertEqual(self.faults(), 0)
        self.start()

    def test_tables_of_another_moment(self) -> None:
        """A start, a check and a copy find older and newer tables, and accept both moments as a whole."""
        self.begin()
        for base, other in (("new", "old"), ("old", "new")):
            self.restore(base, TABLES)
            self.load()
            self.assertEqual(self.faults(), 0)
            for tables in (["revisions"], ROWS, RECORDS, ["bucket_meta"], ["bucket_leases"], ["bucket_auth_roles"]):
                self.restore(other, tables)
                self.assert_found((other, tables))
                self.restore(base, tables)
        self.restore("new", ["key_revisions"])
        self.assertRaises(DamagedError, self.load)
        self.assertGreater(self.faults(), 0)

    def test_holes(self) -> None:
        """Rows that no live key needs are missed, too."""
        self.begin()
        self.start()
        self.propose(delete_range=pb.DeleteRangeRequest(key=b"VALUE/2"))
        self.stop_and_save("last")
        self.execute(f"DELETE FROM revisions WHERE revision = {pack(4)}")
        self.assert_found("a row")
        self.execute(f"DELETE FROM key_revisions WHERE revision = {pack(4)}")
        self.assert_found("a row and its entry")

    def test_rows_of_another_cluster_are_detected(self) -> None:
        """Rows of another cluster are detected, although they have the same revisions and valid checksums."""
        self.begin()
        for change in ({"value": b"other"}, {"key": b"other"}):
            self.restore("new", TABLES)
            with closing(self.make_backend()) as backend:
                backend.open()
                batches = list(batches_of(backend))
                last = [batch for batch in batches if batch.rows][-1]
                last.rows[-1] = last.rows[-1]._replace(**change)
                backend.replace(batches)
            self.assert_found(change)

    def test_earlier_release(self) -> None:
        """Marks that it has left outdated are no fault, and newer rows are found without any marks."""
        self.begin()
        names = (META_LIVE, META_LAST_ROW, META_LAST_VALUE, META_LAST_TIME)
        self.restore("old", TABLES)
        with closing(self.make_backend()) as backend:
            backend.open()
            outdated = {name: backend.records(Bucket.META)[name] for name in names}
        for marks in (outdated, dict.fromkeys(names)):
            for moment in ("new", "old"):
                self.restore(moment, TABLES)
                with closing(self.make_backend()) as backend:
                    backend.open()
                    backend.write(Batch(records={(Bucket.META, name): mark for name, mark in marks.items()}))
                self.load()
                self.assertEqual(self.faults(), 0)
        self.restore("new", ROWS)
        self.assert_found("no marks")

    def test_healed_from_the_log(self) -> None:
        """No write is applied twice, also with encryption, which leaves no checksum of a value behind."""
        option, path = write_keys(Path(self.mktemp()), OLD).removeprefix("--").split("=")
        machine = self.begin({option: path})
        self.assertNotIn(META_LAST_VALUE, [bytes(row[0]) for row in self.select("SELECT * FROM bucket_meta")])
        self.restore("old", RECORDS)
        self.start()
        self.assertEqual(machine.replacements, 1)

    def test_refused(self) -> None:
        """If nobody has the data, nothing is replaced, and a whole restore helps."""
        machine = self.begin(SHORT_LOG)
        self.restore("old", ROWS)
        self.assertIn("consistent dump", str(self.refusal()))
        self.restore("new", TABLES)
        self.start()
        self.assertEqual(machine.replacements, 0)

    def test_times(self) -> None:
        """Times of another moment are repaired without a replacement, and the last one is known again."""
        machine = self.begin()
        latest = self.select("SELECT max(second) FROM revision_times")
        for base, other in (("old", "new"), ("new", "old")):
            self.restore(base, TABLES)
            self.restore(other, ["revision_times"])
            self.assertEqual(self.faults(), 1)
            self.start()
            self.stop(machine)
            self.assertEqual((self.faults(), machine.replacements), (0, 0))
        self.assertEqual(self.select("SELECT max(second) FROM revision_times"), latest)


class ServerInconsistentTablesCases(InconsistentTablesCases):
    """What can only happen on a database server."""

    def test_restore_beside_the_member(self) -> None:
        """An idle member notices it, and heals."""
        machine = self.begin()
        self.start()
        self.restore("old", ["key_revisions"])
        self.until(lambda: not machine.is_running)
        self.assert_whole()
        self.assertEqual(machine.replacements, 0)  # the index may lag, if the member knows that
        self.restore("old", ["revisions"])
        self.until(lambda: machine.replacements)
        self.assert_whole()

    def test_write_after_a_restore(self) -> None:
        """The backend adds nothing to older rows, and notices older records without a write."""
        self.begin()
        backend = self.open_backend()
        self.restore("old", ROWS)
        self.assertRaises(MixedStateError, backend.write, Batch(records={(Bucket.ALARMS, b"a"): b""}))
        self.restore("old", TABLES)
        self.assertRaises(DatabaseChangedError, backend.size)

    def test_reconnection(self) -> None:
        """Batches that the records have lost are not written to rows that still have them."""
        self.begin()
        backend = self.open_backend()
        self.save("open", RECORDS)
        (row,) = backend.scan(pack(2), pack(2), 1)
        revision = len(self.values) + 2
        backend.write(Batch([row._replace(revision=pack(revision))], {(Bucket.META, b"revision"): b"%d" % revision}))
        backend._disconnect()
        self.restore("open", RECORDS)
        self.assertRaises(MixedStateError, backend.size)

    def test_log_without_its_key(self) -> None:
        """The member does not even register as the owner of the log."""
        self.begin({"log-in-storage": "true"})
        self.save("new", ["raft_log"])
        self.remove_keys("raft_log")
        owner = self.select("SELECT * FROM raft_log_owner")
        self.assert_incomplete(1)
        self.assertEqual(self.select("SELECT * FROM raft_log_owner"), owner)

    def test_log_of_another_moment(self) -> None:
        """A log that was cut heals nothing, even if the other tables cannot be opened."""
        machine = self.begin({"log-in-storage": "true"})
        ((last,),) = self.select("SELECT max(number) FROM raft_log")
        self.execute(f"DELETE FROM raft_log WHERE number > {last // 2}")
        self.assertGreater(self.faults(), 0)
        with self.assertRaises(MixedStateError):
            target = StorageLocation(f"sqlite:///{Path(self.mktemp()).resolve()}")
            copy_storage(
                StorageLocation(self.storage),
                target,
                data_dir=Path(self.mktemp()),
                keyring=None,
                progress=lambda *_: None,
            )
        self.execute("DELETE FROM schema_version")
        self.assertIsInstance(self.refusal(), BackendError)
        self.assertEqual(machine.replacements, 0)
