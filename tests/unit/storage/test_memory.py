"""The reference backend passes the contract."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.contract import CountsLines, without_sql
from tests.unit.storage.soundbackends import LastingBackend
from twistedkv.storage.backend import Backend, BackendError, Batch, Bucket
from twistedkv.storage.contract import EVERYTHING, BackendContract, put


@without_sql
class MemoryBackendTests(CountsLines, BackendContract, SynchronousTestCase):
    """The contract for the memory backend."""

    def setUp(self) -> None:
        self.disk: dict[str, object] = {}
        super().setUp()

    def make_backend(self) -> Backend:
        return LastingBackend(self.disk)

    def test_revisions_must_ascend(self) -> None:
        """The reference is stricter than a database: it rejects rows older than the newest one."""
        self.write(put(5, b"key"))
        self.assertRaises(BackendError, self.write, put(4, b"older"))
        self.assertRaises(BackendError, self.write, put(7, b"key"), put(6, b"key"))
        self.assertEqual(self.backend.scan(0, EVERYTHING, 10), [put(5, b"key")])

    def test_records_are_a_copy(self) -> None:
        """Changing the returned records does not change the stored ones."""
        self.backend.write(Batch(records={(Bucket.META, b"key"): b"value"}))
        self.backend.records(Bucket.META).clear()
        self.assertEqual(self.backend.records(Bucket.META), {b"key": b"value"})
