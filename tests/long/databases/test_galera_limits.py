"""Galera's limit for transactions, and the readers that it aborts."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.storagecommands import StorageCase
from tests.support.servers.launchers.mysql import galera, new_database, run
from twistedkv.app.data.urls import open_backend
from twistedkv.cli.admin import storage
from twistedkv.storage.backend import Batch, Bucket
from twistedkv.storage.contract import put
from twistedkv.storage.sql.reader import SQLReader


class OnGalera(SynchronousTestCase):
    def setUp(self) -> None:
        super().setUp()
        cluster = galera(2)
        first, second = cluster.__enter__()
        self.addCleanup(cluster.__exit__, None, None, None)
        self.storage = new_database(first.url)
        self.on_other_node = self.storage.replace(f":{first.port}/", f":{second.port}/")


class WriteSetTests(OnGalera):
    def test_lowered_limit(self) -> None:
        """Transactions may be larger than a write set, and each value that is admitted can be written and replaced."""
        backend = open_backend(self.storage)
        backend.open()
        self.addCleanup(backend.close)
        run(self.storage, f"SET GLOBAL wsrep_max_ws_size = {10 << 20}")
        backend.size()
        self.assertIn("wsrep_max_ws_size", backend.size_refusal(2 << 20))
        value = bytes((2 << 20) - (16 << 10))
        self.assertEqual(backend.size_refusal(len(value)), "")
        backend.replace([Batch([put(main, b"a", value) for main in range(2, 7)])])
        backend.write(Batch([put(main, b"a", value) for main in range(7, 12)]))
        for last in (b"a", b"b", b"c"):
            backend.write(
                Batch(records={(Bucket.AUTH_ROLES, name): value[1:] + last for name in (b"a", b"b", b"c", b"d")})
            )
        self.assertEqual(backend.compact(11, 0, 100)[0], 9)
        while not backend.defragment():
            pass


class CheckTests(OnGalera, StorageCase):
    def test_table_is_rebuilt(self) -> None:
        """A check that Galera aborts begins again."""
        self.succeed("copy", self.source, self.storage)
        self.patch(storage, "PAUSES_S", (0.01,) * 3)
        verify, attempts = SQLReader.verify, []

        def disturbed(reader: SQLReader) -> None:
            attempts.append(reader)
            if len(attempts) == 1:
                run(self.on_other_node, "SET wsrep_sync_wait = 7", "OPTIMIZE TABLE revisions")
                run(self.storage, "SET wsrep_sync_wait = 7", "SELECT * FROM schema_version")
            verify(reader)

        self.patch(SQLReader, "verify", disturbed)
        self.assertIn("has no faults", self.succeed("check", self.storage))
        self.assertEqual(len(attempts), 2)
