"""The base class for backends on ordered databases, tested with the plugin in ``examples/plugins/lmdb``.

:mod:`tests.system.process.test_plugins` runs the contract on that plugin.
"""

from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.manual.pluginpage import copy_plugin
from tests.unit.storage.reference import ReferenceCase
from twistedkv.storage.backend import Backend, BackendError, Batch, Bucket
from twistedkv.storage.contract import EVERYTHING, put


class LMDBPlugin:
    """A mixin that provides the plugin's module."""

    def setUp(self) -> None:
        """Copy the module and import it."""
        assert isinstance(self, SynchronousTestCase)
        directory = Path(self.mktemp()).absolute()
        copy_plugin("lmdb", directory)
        spec = spec_from_file_location("twistedkv_lmdb", directory / "twistedkv_lmdb.py")
        assert spec is not None
        assert spec.loader is not None
        self.module = module_from_spec(spec)
        spec.loader.exec_module(self.module)
        self.path = directory / "data"
        super().setUp()

    def make_backend(self) -> Backend:
        """Return a backend that is not open."""
        backend: Backend = self.module.plugin.make(f"lmdb://{self.path}")
        return backend


class ReferenceTests(LMDBPlugin, ReferenceCase, SynchronousTestCase):
    """Compares it with the reference backend."""


class LongKeyTests(ReferenceTests):
    """The same with keys whose names in the index end with a hash."""

    padding = bytes(range(256)) * 2


class LMDBTests(LMDBPlugin, SynchronousTestCase):
    """The plugin's own part."""

    def test_full_database(self) -> None:
        """If the database is full, the error is one line with its name; the same batch succeeds later."""
        batch = Batch([put(main, b"key", bytes(1_000)) for main in range(2, 2_000)], {(Bucket.META, b"applied"): b"9"})
        self.patch(self.module, "MAX_BYTES", 1 << 20)
        small = self.make_backend()
        small.open()
        small.write(Batch([put(1, b"before")]))
        for _ in range(2):
            error = self.assertRaises(BackendError, small.write, batch)
            self.assertRegex(str(error), f"^lmdb://{self.path}: .*MDB_MAP_FULL.*$")
            self.assertEqual(small.scan(0, EVERYTHING, 10), [put(1, b"before")])
        small.close()
        self.patch(self.module, "MAX_BYTES", 1 << 30)
        large = self.make_backend()
        large.open()
        self.addCleanup(large.close)
        large.write(batch)
        self.assertEqual(large.scan(0, EVERYTHING, 10_000), [put(1, b"before"), *batch.rows])
        self.assertEqual(large.records(Bucket.META), {b"applied": b"9"})

    def test_directory_that_cannot_be_used(self) -> None:
        """The error is one line that names the directory and the reason."""
        self.path.write_bytes(b"")
        error = self.assertRaises(BackendError, self.make_backend().open)
        self.assertEqual(str(error), f"lmdb://{self.path}: [Errno 17] File exists: '{self.path}'")
