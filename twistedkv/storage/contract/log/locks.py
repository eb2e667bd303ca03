"""The part of the log's contract about locks: those of the WAL and of the CA exclude other sessions."""

from concurrent.futures import ThreadPoolExecutor, wait
from threading import Event
from typing import Final

from sqlalchemy import insert, select

from twistedkv.storage.backend import DatabaseInUseError
from twistedkv.storage.contract.log.case import WAIT_S, LogCase, entries
from twistedkv.storage.sql.log import session
from twistedkv.storage.sql.schema import authority

_HELD_S: Final = 0.3  # A lock is held long enough for another session to go wrong if it does not wait.


class LockContract(LogCase):
    """Tests that only one session has a lock, and that the next one waits for it."""

    def test_second_process_is_refused(self) -> None:
        """``lock_wal`` returns False while another session has the lock, also after that session has committed."""
        wal = self.create()
        self.patch(session, "LOCK_WAIT_S", 0.01)
        for index in (1, 2):
            self.assertRaises(DatabaseInUseError, self.open)
            wal.append(None, entries(index, 1))
            wal.confirm_owner()

    def test_next_process_waits_for_the_lock(self) -> None:
        """``lock_wal`` waits for up to ``wait_s``. The next process then reads all that was written meanwhile."""
        wal = self.create()
        self.patch(session, "LOCK_WAIT_S", WAIT_S)
        with ThreadPoolExecutor(1) as thread:
            opening = thread.submit(self.open)
            wait([opening], _HELD_S)
            has_waited = not opening.done()
            wal.append(None, entries(1, 1))
            wal.close()
        self.assertTrue(has_waited, "lock_wal() has to wait while another session has the lock")
        _, recovered = opening.result()
        self.assertEqual(recovered.entries, entries(1, 1))

    def test_lock_of_the_authority(self) -> None:
        """``lock_authority`` waits for another transaction that has the lock, and then sees its changes."""
        dialect = self.make_dialect()
        with self.other_transaction() as connection:
            dialect.create_tables(connection, [authority])
        is_connected = Event()

        def read() -> bytes | None:
            with self.other_transaction() as other:
                is_connected.set()
                dialect.lock_authority(other)
                return other.execute(select(authority.c.certificate)).scalar()

        with ThreadPoolExecutor(1) as thread, self.other_transaction() as connection:
            dialect.lock_authority(connection)
            reading = thread.submit(read)
            self.assertTrue(is_connected.wait(WAIT_S))
            wait([reading], _HELD_S)
            connection.execute(insert(authority).values(certificate=b"first", key=b"key"))
        self.assertEqual(reading.result(), b"first", "lock_authority() has to wait, and then see the committed CA")
