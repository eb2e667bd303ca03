"""Values near ``max_allowed_packet``, and tables that are rebuilt beside a reader."""

import re
from contextlib import closing

from twisted.trial.unittest import SynchronousTestCase

from tests.mysql.logcase import ScratchDatabase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.mysql import MYSQLD, OnMySQL, connect
from twistedkv.raft.messages import Entry, HardState
from twistedkv.storage.backend import BackendError, Batch, Bucket
from twistedkv.storage.contract import put
from twistedkv.storage.mysql import rebuilding
from twistedkv.storage.mysql.limits import OVERHEAD_BYTES, ServerLimits
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.log.table import WALDatabase
from twistedkv.storage.sql.remote import lockretry
from twistedkv.storage.sql.schema import STATE
from twistedkv.storage.wal.base import WALUnavailableError
from twistedkv.storage.wal.format import RecoveredLog

PACKET_BYTES = 16 << 20
LARGEST = PACKET_BYTES - OVERHEAD_BYTES


def _value(size_bytes: int) -> bytes:
    """All bytes, in a pattern that does not repeat with the pieces of a statement."""
    pattern = bytes(range(256)) + b"'"
    return (pattern * (size_bytes // len(pattern) + 1))[:size_bytes]


class PacketTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.scratch = ScratchDatabase()
        ((usual,),) = self.scratch.execute("SELECT @@global.max_allowed_packet")
        self.addCleanup(self.set_packet, usual)
        self.set_packet(PACKET_BYTES)
        self.backend = SQLBackend(self.scratch.dialect())
        self.backend.open()
        self.addCleanup(self.backend.close)

    def set_packet(self, size_bytes: object) -> None:
        self.scratch.execute(f"SET GLOBAL max_allowed_packet = {size_bytes}")

    def follow_advice(self, message: object) -> None:
        self.set_packet(re.findall(r"max_allowed_packet .*set it to (\d+)", str(message))[0])

    def test_largest_value(self) -> None:
        """What the backend admits is stored and read again, in a key, a value or a record."""
        self.assertEqual(self.backend.size_refusal(LARGEST), "")
        rows = [put(2, b"a", _value(LARGEST - 1)), put(3, _value(9 << 20), _value(6 << 20))]
        self.backend.write(Batch(rows, {(Bucket.AUTH_ROLES, b"role"): _value(9 << 20)}))
        self.assertTrue(self.backend.scan(0, rows[-1].revision, 10) == rows)
        self.assertTrue(self.backend.range_at(rows[-1].key, None, rows[-1].revision) == rows[-1:])
        self.assertTrue(self.backend.records(Bucket.AUTH_ROLES) == {b"role": _value(9 << 20)})

    def test_limit_changes(self) -> None:
        """The backend follows the server's setting without a new connection."""
        self.follow_advice(self.backend.size_refusal(20 << 20))
        self.backend.size()
        self.assertEqual(self.backend.size_refusal(20 << 20), "")
        self.set_packet(PACKET_BYTES)
        self.backend.size()
        self.assertNotEqual(self.backend.size_refusal(LARGEST + 1), "")

    def test_value_from_elsewhere(self) -> None:
        """A restore with a larger value changes nothing, and succeeds with the setting that its error names."""
        self.backend.write(Batch([put(2, b"old")]))
        batch = Batch([put(2, b"a", _value(PACKET_BYTES + 1))])
        self.follow_advice(self.assertRaises(BackendError, self.backend.replace, [batch]))
        self.assertEqual(self.backend.scan(0, batch.rows[0].revision, 10), [put(2, b"old")])
        self.backend.replace([batch])

    def test_entry_from_elsewhere(self) -> None:
        """The WAL takes the largest entry, and a larger one as soon as the setting is raised."""
        location = WALDatabase(self.scratch.dialect(), None)
        location.create(RecoveredLog(b"member"))
        entries = [Entry(1, index, _value(size)) for index, size in ((1, LARGEST), (2, PACKET_BYTES))]
        wal, _ = location.open()
        with closing(wal):
            wal.append(HardState(1, 0, 0), entries[:1])
            self.follow_advice(self.assertRaises(WALUnavailableError, wal.append, None, entries[1:]))

            def is_appended() -> bool:
                try:
                    wal.append(None, entries[1:])
                except WALUnavailableError:  # the server has not ended the last session yet
                    return False
                return True

            until("the entry is written", is_appended)
        wal, recovered = location.open()
        wal.close()
        self.assertTrue(list(recovered.entries) == entries)

    def test_write_set(self) -> None:
        """Galera's limit counts, too."""
        self.assertEqual(ServerLimits(PACKET_BYTES, 8 << 20).refusal(1 << 20), "")
        self.assertIn("wsrep_max_ws_size", ServerLimits(PACKET_BYTES, 8 << 20).refusal(4 << 20))


class ReaderTests(OnMySQL, SynchronousTestCase):
    def test_open_transaction(self) -> None:
        """Steps beside a reader return without the table, give up later, and succeed when the reader is gone."""
        self.backend = self.open_backend()
        self.patch(lockretry, "TIMEOUT_S", 3600.0)
        self.patch(lockretry, "PAUSE_S", 0.0)
        with closing(connect(self.storage)) as reader:
            reader.begin()
            reader.cursor().execute("SELECT * FROM revisions")
            attempts = []
            optimize = rebuilding._optimize
            self.patch(rebuilding, "_optimize", lambda at, table: attempts.append(table) or optimize(at, table))
            while len(attempts) < len(STATE) - 1:
                self.assertFalse(self.backend.erase(bytes))
            self.assertFalse(self.backend.erase(bytes))
            self.assertEqual(attempts.count("revisions"), 1 if MYSQLD else 0)  # MySQL has to try, for a second
            self.backend.write(Batch([put(2, b"a")]))
            self.patch(lockretry, "TIMEOUT_S", 0.0)
            self.assertIn("revisions", str(self.assertRaises(BackendError, self.backend.erase, bytes)))
        while not self.backend.erase(bytes):
            pass
