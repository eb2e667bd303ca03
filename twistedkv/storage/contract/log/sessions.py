"""The part of the log's contract about lost sessions: a process reconnects, unless another one has taken over."""

from sqlalchemy import insert, select

from twistedkv.storage.contract.log.case import WAIT_S, LogCase, entries, persist
from twistedkv.storage.sql.log import session
from twistedkv.storage.sql.log.rows import WALRow
from twistedkv.storage.sql.log.session import WALTakenError
from twistedkv.storage.sql.log.table import WALTable
from twistedkv.storage.sql.schema import raft_log
from twistedkv.storage.wal.base import WALUnavailableError


class SessionContract(LogCase):
    """Tests what happens when the session of the log ends."""

    def test_continues_in_a_new_session(self) -> None:
        """The append that fails can be repeated, and the log has everything once."""
        wal = self.create()
        wal.append(None, entries(1, 2))
        self.lose_session()
        error = self.assertRaises(WALUnavailableError, wal.append, None, entries(3, 1))
        self.assertIn(self.location.database.display_url, str(error))
        wal.append(None, entries(3, 1))
        self.assertEqual(self.committed().entries, entries(1, 3))

    def test_confirmation_needs_the_session(self) -> None:
        """A process that writes nothing also notices a lost session, and locks the log again."""
        wal = self.create()
        wal.confirm_owner()
        self.lose_session()
        self.assertRaises(WALUnavailableError, wal.confirm_owner)
        wal.confirm_owner()

    def test_a_lost_answer(self) -> None:
        """A row that was committed without an answer is replaced by what is written next."""
        wal = self.create()
        wal.append(None, entries(1, 2))
        with self.other_transaction() as connection:
            last = connection.execute(select(raft_log).where(raft_log.c.number == 2)).one()
            connection.execute(insert(raft_log), WALRow(3, last.kind, 2, last.payload)._asdict())
        self.lose_session()
        persist(wal, None, entries(3, 1, term=2))
        self.assertEqual(self.committed().entries, entries(1, 2) + entries(3, 1, term=2))

    def test_suspended_holder(self) -> None:
        """The server ends a silent session, so that another process can take over; see ``end_if_silent``."""
        wal = self.create()
        wal.append(None, entries(1, 1))
        self.patch(session, "SILENCE_S", 1)
        try:
            wal.confirm_owner()
        except WALUnavailableError:  # The machine was paused for longer than SILENCE_S.
            persist(wal, None, [])
        self._take_over_from_silent(wal)

    def test_suspended_in_a_new_session(self) -> None:
        """The server also ends a silent session that has replaced a lost one, and was never confirmed."""
        wal = self.create()
        self.patch(session, "SILENCE_S", 1)
        self.lose_session()
        persist(wal, None, entries(1, 1))
        self._take_over_from_silent(wal)

    def _take_over_from_silent(self, wal: WALTable) -> None:
        self.patch(session, "LOCK_WAIT_S", WAIT_S)
        _, recovered = self.open()
        self.assertEqual(recovered.entries, entries(1, 1))
        self.assertRaises(WALTakenError, persist, wal, None, entries(2, 1))

    def test_taken_over_meanwhile(self) -> None:
        """If another process owns the log now, this one can write nothing."""
        wal, _ = self._take_over()
        self._assert_is_shut_out(wal)

    def test_taken_over_and_released(self) -> None:
        """If another process has owned the log meanwhile, this one can write nothing, although the lock is free."""
        wal, other = self._take_over()
        other.close()
        self._assert_is_shut_out(wal)

    def _take_over(self) -> tuple[WALTable, WALTable]:
        """Return a log that has lost its session, and the one that has continued it."""
        wal = self.create()
        wal.append(None, entries(1, 2))
        self.lose_session()
        other, _ = self.open()
        other.append(None, entries(3, 1, term=2))
        return wal, other

    def _assert_is_shut_out(self, wal: WALTable) -> None:
        self.assertRaises(WALUnavailableError, wal.append, None, entries(3, 1))
        for _ in range(2):
            self.assertRaises(WALTakenError, wal.append, None, entries(3, 1))
        self.assertFalse(wal.is_owned)
        self.assertEqual(self.committed().entries, entries(1, 2) + entries(3, 1, term=2))


class OwnerContract(LogCase):
    """Tests how long a process may act as the owner of the log, on a clock that the test sets."""

    now_s = 100.0

    def test_each_answer_counts(self) -> None:
        """An answer shows that the process owned the log when it asked, which is enough for 1.5 seconds."""
        self.patch(session, "now_s", lambda: self.now_s)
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
        self.patch(session, "now_s", lambda: self.now_s)
        wal = self.create()
        wal.confirm_owner()
        self.lose_session()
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
