"""The Raft log in a table of PostgreSQL: the contract, lost sessions, and other processes that take it over."""

from __future__ import annotations

from contextlib import closing
from time import time  # noqa: TID251 - the server uses the clock of the system
from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.support.servers.postgresql import Server, connect, new_schema, refusing_port
from tests.support.walcase import SMALL, entries, fill
from tests.support.walcontract import WALContract
from twistedkv.raft.messages import HardState, SnapshotMeta
from twistedkv.storage.backend import BackendError
from twistedkv.storage.sql.log import table as waltable
from twistedkv.storage.sql.log import session as walsession
from twistedkv.storage.postgresql.dialect import WAL_LOCK, PostgreSQL
from twistedkv.storage.sql.log.table import WALDatabase, WALLostError, WALTable
from twistedkv.storage.sql.log.session import WALTakenError
from twistedkv.storage.wal.base import DurableWAL, WALUnavailableError
from twistedkv.storage.wal.format import RecordType, Recovered, WALDamagedError, encode_append, encode_prologue


def persist(wal: DurableWAL, *arguments: Any) -> None:
    """Append as the member does: try again after a lost connection."""
    try:
        wal.append(*arguments)
    except WALUnavailableError:
        wal.append(*arguments)


class WALTableCase(SynchronousTestCase):
    """A schema for each test, with a log whose segments are small."""

    def setUp(self) -> None:
        self.url = new_schema()
        self.location = WALDatabase(PostgreSQL(self.url))
        self.opened: list[WALTable] = []
        self.patch(walsession, "LOCK_WAIT_S", 0.01)

    def tearDown(self) -> None:
        self.close()

    def close(self) -> None:
        for wal in self.opened:
            wal.close()

    def create(self, *, segment_bytes: int = SMALL) -> WALTable:
        self.close()
        self.execute("DROP TABLE IF EXISTS raft_log, raft_log_owner")
        self.location.create(Recovered(b"meta"))
        return self.open(segment_bytes=segment_bytes)[0]

    def open(self, *, segment_bytes: int = SMALL) -> tuple[WALTable, Recovered]:
        self.patch(waltable, "SEGMENT_BYTES", segment_bytes)
        wal, recovered = self.location.open()
        self.opened.append(wal)
        return wal, recovered

    def crash(self) -> Recovered:
        """Open a copy of the tables, with another lock."""
        copy = new_schema()
        schema = str(self.url.query["options"]).partition("=")[2]
        with connect(copy) as connection:
            for table in ("raft_log", "raft_log_owner"):
                connection.execute(f"CREATE TABLE {table} (LIKE {schema}.{table} INCLUDING ALL)")
                connection.execute(f"INSERT INTO {table} TABLE {schema}.{table}")
        self.patch(walsession, "WAL_LOCK", WAL_LOCK + 1)
        try:
            wal, recovered = WALDatabase(PostgreSQL(copy)).open()
            wal.close()
        finally:
            self.patch(walsession, "WAL_LOCK", WAL_LOCK)
        return recovered

    def execute(self, statement: str, *parameters: object) -> list[tuple[object, ...]]:
        """Run a statement in another session."""
        with connect(self.url) as connection:
            cursor = connection.execute(statement, parameters)
            return cursor.fetchall() if cursor.description else []

    def end_session(self) -> None:
        """End the session of the log, as an administrator or a failing network may do."""
        holder = "SELECT pg_terminate_backend(pid, 5000) FROM pg_locks WHERE locktype = 'advisory' AND objid = %s"
        ended = self.execute(holder, WAL_LOCK)
        self.assertEqual(ended, [(True,)])


class WALTableContractTests(WALTableCase, WALContract):
    """The contract on PostgreSQL."""

    snapshot_indexes = range(1, 20, 6)  # each one takes three new schemas

    @examples(4)
    @given(st.data())
    def test_any_history(self, data: st.DataObject) -> None:
        """Any history is recovered."""
        self.check_any_history(data)


class LocationTests(WALTableCase):
    def test_created_once(self) -> None:
        """A log is created with its first contents, and never overwritten."""
        self.assertFalse(self.location.exists())
        self.assertRaises(FileNotFoundError, self.location.open)
        self.patch(waltable, "RECORD_BYTES", 1000)
        contents = Recovered(b"meta", SnapshotMeta(4, 1), HardState(1, 2, 5), entries(5, 10, size=400))
        self.location.create(contents)
        self.assertTrue(self.location.exists())
        self.assertRaises(FileExistsError, self.location.create, Recovered(b"other"))
        self.assertEqual(self.open()[1], contents)

    def test_an_unreachable_server(self) -> None:
        """The error names the server but not the password."""
        url = self.url.set(host="127.0.0.1", port=refusing_port(self), password="secret", query={})
        location = WALDatabase(PostgreSQL(url))
        for call in (location.exists, location.open, lambda: location.create(Recovered(b"meta"))):
            error = str(self.assertRaises(BackendError, call))
            self.assertIn("refused", error)
            self.assertNotIn("secret", error)
            self.assertNotIn("\n", error)

    def test_missing_rows(self) -> None:
        """A log with missing or damaged rows is not opened."""
        fill(self.create(), 1, 20)
        self.close()
        self.execute("UPDATE raft_log SET payload = substr(payload, 2) WHERE number = 12")
        self.assertIn("table raft_log", str(self.assertRaises(WALDamagedError, self.location.open)))
        self.execute("DELETE FROM raft_log WHERE number = 12")
        self.assertIn("it follows row 11", str(self.assertRaises(WALDamagedError, self.location.open)))

    def test_time_of_the_last_write(self) -> None:
        """The contents say when the log was last written, not when it was opened."""
        with closing(self.create()) as wal:
            before = time()
            wal.append(HardState(1, 0, 0), entries(1, 3))
            after = time()
        ((written_s,),) = self.execute("SELECT extract(epoch FROM max(written))::float FROM raft_log")
        assert isinstance(written_s, float)
        self.assertTrue(before <= written_s <= after)
        self.execute("UPDATE raft_log SET written = to_timestamp(number)")
        self.assertEqual(self.open()[1].written_s, 2)

    def test_released_rows_are_deleted(self) -> None:
        """The rows that recovery does not need are deleted."""
        wal = self.create()
        fill(wal, 1, 40)
        self.assertEqual(wal.release(40), 0)
        wal.save_snapshot(SnapshotMeta(30, 1))
        for _ in range(wal.release(40)):
            wal.confirm_owner()
        ((count,),) = self.execute("SELECT count(*) FROM raft_log")
        assert isinstance(count, int)
        self.assertLess(count, 25)
        self.assertEqual(self.crash().entries, entries(31, 10, size=500))


class SessionTests(WALTableCase):
    """What happens when the session of the log ends."""

    def test_continues_in_a_new_session(self) -> None:
        """The append that fails can be repeated, and the log has everything once."""
        wal = self.create()
        wal.append(None, entries(1, 2))
        self.end_session()
        error = str(self.assertRaises(WALUnavailableError, wal.append, None, entries(3, 1)))
        self.assertTrue(error.startswith("the log's database is unavailable: postgresql"), error)
        wal.append(None, entries(3, 1))
        self.assertEqual(self.crash().entries, entries(1, 3))

    def test_suspended_after_a_reconnection(self) -> None:
        """The server ends a new session if it is silent, even if the process is suspended before it confirms that."""
        wal = self.create()
        self.end_session()
        persist(wal, None, entries(1, 1))
        self.assertEqual(wal._session.execute("SHOW idle_session_timeout").scalar(), "5s")

    def test_a_lost_answer(self) -> None:
        """A row that was committed without an answer is replaced by what is written next."""
        wal = self.create()
        wal.append(None, entries(1, 2))
        self.execute("INSERT INTO raft_log SELECT number + 1, kind, 2, payload FROM raft_log WHERE number = 2")
        self.end_session()
        persist(wal, None, entries(3, 1, term=2))
        self.assertEqual(self.crash().entries, entries(1, 2) + entries(3, 1, term=2))

    def test_taken_over_meanwhile(self) -> None:
        """If another process has owned the log meanwhile, this one can write nothing, even if that one has ended."""
        for has_ended in (False, True):
            wal = self.create()
            wal.append(None, entries(1, 2))
            self.end_session()
            other, _ = self.open()
            other.append(None, entries(3, 1, term=2))
            if has_ended:
                other.close()
            self.assertRaises(WALUnavailableError, wal.append, None, entries(3, 1))
            for _ in range(2):
                self.assertRaises(WALTakenError, wal.append, None, entries(3, 1))
            self.assertFalse(wal.is_owned)
            self.assertEqual(self.crash().entries, entries(1, 2) + entries(3, 1, term=2))


class OwnerTests(WALTableCase):
    """Until when a process may act as the owner of the log, on a clock that the test sets."""

    def setUp(self) -> None:
        super().setUp()
        self.now_s = 100.0
        self.patch(walsession, "now_s", lambda: self.now_s)

    def test_each_answer_counts(self) -> None:
        """An answer shows that the process owned the log when it asked, which is enough for 1.5 seconds."""
        wal = self.create()
        self.assertFalse(wal.is_owned)
        wal.confirm_owner()
        self.assertTrue(wal.is_owned)
        self.now_s += 1.4
        self.assertTrue(wal.is_owned)
        wal.append(None, entries(1, 1))
        self.now_s += 1.4
        self.assertTrue(wal.is_owned)
        self.now_s += 0.2
        self.assertFalse(wal.is_owned)
        wal.close()
        self.assertFalse(wal.is_owned)

    def test_the_next_owner_waits(self) -> None:
        """After a crash the next owner waits for two seconds, also if it is restarted; not after a clean stop."""
        wal = self.create()
        wal.confirm_owner()
        self.end_session()
        for _ in range(2):
            wal, _ = self.open()
            wal.confirm_owner()
            self.assertFalse(wal.is_owned)
            self.now_s += 1.9
            wal.confirm_owner()
            self.assertFalse(wal.is_owned)
            wal.close()
        wal, _ = self.open()
        self.now_s += 2.0
        wal.confirm_owner()
        self.assertTrue(wal.is_owned)
        wal.close()
        wal, _ = self.open()
        wal.confirm_owner()
        self.assertTrue(wal.is_owned)


class ServerLossTests(SynchronousTestCase):
    """A server that returns to an earlier state."""

    def setUp(self) -> None:
        self.server = Server()
        self.addCleanup(self.server.remove)
        self.location = WALDatabase(PostgreSQL(self.server.url))
        self.location.create(Recovered(b"meta"))
        self.wal, _ = self.location.open()
        self.addCleanup(self.wal.close)
        self.wal.append(None, entries(1, 5))

    def test_lost_rows_are_written_again(self) -> None:
        """What the server lost in a failover is written again before the next record."""
        self.server.save()
        persist(self.wal, None, entries(6, 2))
        self.wal.append(HardState(1, 1, 7), entries(8, 1))
        self.server.go_back()
        persist(self.wal, None, entries(9, 1))
        self.wal.close()
        with closing(self.location.open()[0]) as wal:
            self.assertEqual(wal.last_index, 9)

    def test_an_unacknowledged_row_returns(self) -> None:
        """A row whose answer was lost, and that was replaced since, may be there again after a failover."""
        for begins_segment in (False, True):
            last = self.wal.last_index
            lost = [(RecordType.APPEND, encode_append(HardState(), entries(last + 1, 1, term=1)))]
            if begins_segment:
                lost.insert(0, (RecordType.PROLOGUE, encode_prologue(b"meta", SnapshotMeta(), HardState())))
            with connect(self.server.url) as connection:
                for kind, payload in lost:
                    connection.execute(
                        "INSERT INTO raft_log SELECT max(number) + 1, %s, %s, %s FROM raft_log", (kind, last, payload)
                    )
            self.server.save()
            persist(self.wal, None, entries(last + 1, 1, term=2))
            self.wal.append(None, entries(last + 2, 1, term=2))
            self.server.go_back()
            persist(self.wal, None, entries(last + 3, 1, term=2))
        self.wal.close()
        wal, recovered = self.location.open()
        wal.close()
        self.assertEqual([entry.term for entry in recovered.entries], [1] * 5 + [2] * 6)

    def test_lost_registration(self) -> None:
        """A process continues if the server has lost that it was started after a clean stop."""
        self.wal.close()
        self.server.save()
        wal, _ = self.location.open()
        persist(wal, None, entries(6, 1))
        self.server.go_back()
        persist(wal, None, entries(7, 1))
        wal.close()
        with closing(self.location.open()[0]) as wal:
            self.assertEqual(wal.last_index, 7)

    def test_lost_takeover(self) -> None:
        """If the server has lost a takeover, only the former owner continues, because it may already have done so."""
        self.server.save()
        wal, _ = self.location.open()
        self.addCleanup(wal.close)
        wal.append(None, entries(6, 1))
        self.server.go_back()
        self.assertRaises(WALTakenError, persist, wal, None, entries(7, 1))
        persist(self.wal, None, entries(6, 1))

    def test_settings_of_the_server_change(self) -> None:
        """Commits stay durable if an administrator allows the server to lose some."""
        self.server.configure("postgresql.auto.conf", "synchronous_commit = off\nwork_mem = 1234kB")
        for _ in range(100_000):  # the session learns of it a little later
            if self.wal._session.execute("SHOW work_mem").scalar() == "1234kB":
                break
        else:
            self.fail("the server has not read its configuration")
        self.assertEqual(self.wal._session.execute("SHOW synchronous_commit").scalar(), "on")

    def test_too_much_was_lost(self) -> None:
        """If the lost rows are not in memory any more, the process can write nothing, rather than leave a gap."""
        self.patch(waltable, "KEPT_BYTES", 1000)
        self.server.save()
        for index in range(6, 20):
            persist(self.wal, None, entries(index, 1, size=500))
        self.server.go_back()
        self.assertRaises(WALLostError, persist, self.wal, None, entries(20, 1))
