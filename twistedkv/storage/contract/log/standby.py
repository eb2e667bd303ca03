"""The part of the log's contract about standbys: how a standby observes the active process, and takes over from it."""

from contextlib import closing

from twistedkv.storage.backend import BackendError, Batch, Bucket
from twistedkv.storage.contract.case import EVERYTHING, put
from twistedkv.storage.contract.log.case import LogCase
from twistedkv.storage.mvcc.store import META_REVISION
from twistedkv.storage.sql.log.dialect import MemberLock
from twistedkv.storage.sql.log.keyreplica import KeyReplica
from twistedkv.storage.sql.log.lockmonitor import LockMonitor


class StandbyContract(LogCase):
    """Tests that a standby can observe the active process and take over."""

    def test_locks_are_seen(self) -> None:
        """``held_locks`` has each lock from when a session takes it until that session ends."""
        with closing(LockMonitor(self.make_dialect())) as monitor:
            self.assertEqual(monitor.held(), set())
            state = self.open_state()
            self.assertEqual(monitor.held(), {MemberLock.STATE})
            wal = self.create()
            self.assertEqual(monitor.held(), {MemberLock.STATE, MemberLock.WAL})
            promise = "held_locks() must not return the lock of a session that has ended"
            state.close()
            self.wait_until(lambda: monitor.held() == {MemberLock.WAL}, promise)
            wal.close()
            self.wait_until(lambda: not monitor.held(), promise)

    def test_new_rows_are_seen(self) -> None:
        """A standby's copy of the keys gets the rows that were committed after it has begun to read."""
        state = self.open_state()
        with closing(KeyReplica(self.make_dialect(), 1 << 20, b"installed")) as replica:
            for revision in (2, 3, 4):
                replica.update()
                state.write(_batch(revision))
            store = replica.finish()
        self.assertEqual(store and store.revision, 4, "a watching connection has to see later commits")

    def test_takeover_ends_the_state_session(self) -> None:
        """The next process gets the lock of the state from a suspended process; see ``end_state_session``."""
        self.create()
        former = self.open_state()
        former.write(_batch(2))
        former.sync()
        self.lose_session()
        self.open()
        state = self.open_state()
        self.assertRaises(BackendError, former.write, _batch(3))
        self.assertEqual(state.scan(0, EVERYTHING, 10), _batch(2).rows)


def _batch(revision: int) -> Batch:
    """The changes of a member that puts one key at this revision."""
    return Batch([put(revision, b"key %d" % revision)], records={(Bucket.META, META_REVISION): b"%d" % revision})
