"""The Raft log in a table of any server: what the shipped contract cannot test with one database."""

from contextlib import closing
from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from sqlalchemy import func, insert, select

from tests.support.examples import examples
from tests.support.storage.walcontract import WALContract
from twistedkv.raft.messages import HardState, SnapshotMeta
from twistedkv.storage.contract.log.case import SMALL, LogCase, entries, persist
from twistedkv.storage.sql.log import session as walsession
from twistedkv.storage.sql.log import table as waltable
from twistedkv.storage.sql.log.dialect import LogDialect
from twistedkv.storage.sql.log.rows import WALRow
from twistedkv.storage.sql.log.session import WALTakenError
from twistedkv.storage.sql.log.table import WALDatabase, WALLostError, WALTable
from twistedkv.storage.sql.schema import raft_log
from twistedkv.storage.wal.format import RecordType, RecoveredLog, encode_append, encode_prologue


class WALTableCase(LogCase):
    """A database for each test. The test case has ``new_scratch``."""

    clock_error_s = 0.0  # the server is on this machine

    def setUp(self) -> None:
        self.scratch = self.new_scratch()
        super().setUp()

    def make_dialect(self) -> LogDialect:
        return self.scratch.dialect()

    def end_wal_session(self) -> None:
        self.scratch.end_wal_session()

    def execute(self, statement: str) -> list[tuple[Any, ...]]:
        """Run a statement in another session."""
        return self.scratch.execute(statement)


class ContractMixin(WALTableCase, WALContract):
    """What the log in a table has in common with the log in files."""

    snapshot_indexes = range(1, 20, 6)  # each one takes three new databases

    def setUp(self) -> None:
        super().setUp()
        self.patch(walsession, "LOCK_WAIT_S", 0.01)
        self.opened: list[WALTable] = []

    def create(self, *, segment_bytes: int = SMALL) -> WALTable:
        for wal in self.opened:
            wal.close()
        self.execute("DROP TABLE IF EXISTS raft_log, raft_log_owner")
        return super().create(segment_bytes=segment_bytes)

    def open(self, *, segment_bytes: int = SMALL) -> tuple[WALTable, RecoveredLog]:
        wal, recovered = super().open(segment_bytes=segment_bytes)
        self.opened.append(wal)
        return wal, recovered

    def crash(self) -> RecoveredLog:
        """Open a copy of the log, which has another lock."""
        copy = self.new_scratch()
        location = WALDatabase(copy.dialect(), keyring=None)
        location.create(RecoveredLog(b"replaced"))
        copy.execute("DELETE FROM raft_log")
        copy.execute(f"INSERT INTO raft_log SELECT * FROM {self.scratch.name}.raft_log")
        wal, recovered = location.open()
        wal.close()
        return recovered

    @examples(4)
    @given(st.data())
    def test_any_history(self, data: st.DataObject) -> None:
        """Any history is recovered."""
        self.check_any_history(data)


class ServerLossMixin:
    """A server that returns to an earlier state."""

    def setUp(self) -> None:
        self.server = self.new_server()
        self.addCleanup(self.server.remove)
        self.location = WALDatabase(self.server.dialect(), keyring=None)
        self.location.create(RecoveredLog(b"meta"))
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
