"""The Raft log in a table of any server: the contract, lost sessions, and other processes that take it over."""

from __future__ import annotations

from contextlib import closing
from time import time  # noqa: TID251 - the server uses the clock of the system
from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from sqlalchemy import func, insert, select

from tests.support.examples import examples
from tests.support.walcase import SMALL, entries, fill
from tests.support.walcontract import WALContract
from twistedkv.raft.messages import HardState, SnapshotMeta
from twistedkv.storage.sql.log import session as walsession
from twistedkv.storage.sql.log import table as waltable
from twistedkv.storage.sql.log.rows import WALRow
from twistedkv.storage.sql.log.session import WALTakenError
from twistedkv.storage.sql.log.table import WALDatabase, WALLostError, WALTable
from twistedkv.storage.sql.schema import raft_log
from twistedkv.storage.wal.base import DurableWAL, WALUnavailableError
from twistedkv.storage.wal.format import RecordType, Recovered, WALDamagedError, encode_append, encode_prologue


def persist(wal: DurableWAL, *arguments: Any) -> None:
    """Append as the member does: try again after a lost connection."""
    try:
        wal.append(*arguments)
    except WALUnavailableError:
        wal.append(*arguments)


class WALTableCase:
    """A database for each test, with a log whose segments are small. The test case has ``new_place``."""

    def setUp(self) -> None:
        self.place = self.new_place()
        self.location = WALDatabase(self.place.dialect(), keyring=None)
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
        """Open a copy of the log, which has another lock."""
        copy = self.new_place()
        location = WALDatabase(copy.dialect(), keyring=None)
        location.create(Recovered(b"replaced"))
        copy.execute("DELETE FROM raft_log")
        copy.execute(f"INSERT INTO raft_log SELECT * FROM {self.place.name}.raft_log")
        wal, recovered = location.open()
        wal.close()
        return recovered

    def execute(self, statement: str) -> list[tuple[Any, ...]]:
        """Run a statement in another session."""
        return self.place.execute(statement)

    def end_session(self) -> None:
        """End the session of the log, as an administrator or a failing network may do."""
        self.place.end_wal_session()


class ContractMixin(WALTableCase, WALContract):
    """The contract on a server."""

    snapshot_indexes = range(1, 20, 6)  # each one takes three new databases

    @examples(4)
    @given(st.data())
    def test_any_history(self, data: st.DataObject) -> None:
        """Any history is recovered."""
        self.check_any_history(data)


class LocationMixin(WALTableCase):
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
        with closing((opened := self.open())[0]):
            self.assertTrue(before <= opened[1].written_s <= after)
        self.execute("UPDATE raft_log SET written = written - INTERVAL '1' HOUR WHERE number = 2")
        self.assertAlmostEqual(self.open()[1].written_s, opened[1].written_s - 3600, delta=0.001)

    def test_large_append(self) -> None:
        """An append may be larger than a statement, and keeps its hard state."""
        wal, large = self.create(segment_bytes=1 << 30), entries(1, 20, size=1 << 20)
        wal.append(HardState(1, 2, 20), large)
        wal.close()
        recovered = self.open()[1]
        self.assertEqual((recovered.hard_state, recovered.entries == large), (HardState(1, 2, 20), True))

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


class SessionMixin(WALTableCase):
    """What happens when the session of the log ends."""

    def test_continues_in_a_new_session(self) -> None:
        """The append that fails can be repeated, and the log has everything once."""
        wal = self.create()
        wal.append(None, entries(1, 2))
        self.end_session()
        error = str(self.assertRaises(WALUnavailableError, wal.append, None, entries(3, 1)))
        self.assertTrue(
            error.startswith(f"the log's database is unavailable: {self.location.database.display_url}"), error
        )
        wal.append(None, entries(3, 1))
        self.assertEqual(self.crash().entries, entries(1, 3))

    def test_suspended_holder(self) -> None:
        """The server ends a silent session, also a new one that was never confirmed, so that another can take over."""
        self.patch(walsession, "SILENCE_S", 1)
        wal = self.create()
        self.end_session()
        persist(wal, None, entries(1, 1))
        self.patch(walsession, "LOCK_WAIT_S", 60)
        self.assertEqual(self.open()[1].entries, entries(1, 1))
        self.assertRaises(WALTakenError, persist, wal, None, entries(2, 1))

    def test_a_lost_answer(self) -> None:
        """A row that was committed without an answer is replaced by what is written next."""
        wal = self.create()
        wal.append(None, entries(1, 2))
        self.execute(
            "INSERT INTO raft_log (number, kind, last_index, payload) "
            "SELECT number + 1, kind, 2, payload FROM raft_log WHERE number = 2"
        )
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


class OwnerMixin(WALTableCase):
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


class ServerLossMixin:
    """A server that returns to an earlier state."""

    def setUp(self) -> None:
        self.server = self.new_server()
        self.addCleanup(self.server.remove)
        self.location = WALDatabase(self.server.dialect(), keyring=None)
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
            with self.location.database.engine_with(lambda _: None).connect() as connection:
                for kind, payload in lost:
                    number = connection.execute(select(func.max(raft_log.c.number))).scalar_one() + 1
                    connection.execute(insert(raft_log), WALRow(number, int(kind), last, payload)._asdict())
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

    def test_too_much_was_lost(self) -> None:
        """If the lost rows are not in memory any more, the process can write nothing, rather than leave a gap."""
        self.patch(waltable, "KEPT_BYTES", 1000)
        self.server.save()
        for index in range(6, 20):
            persist(self.wal, None, entries(index, 1, size=500))
        self.server.go_back()
        self.assertRaises(WALLostError, persist, self.wal, None, entries(20, 1))
