"""The optional attributes of a backend."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.plugins.postgresql import postgresql
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.durablelog import DurableLog, LogLocation, Recovered
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.wal.base import DurableWAL


class CapabilitiesTests(SynchronousTestCase):
    def test_defaults(self) -> None:
        """A plugin that declares nothing is local, cannot store the WAL, and ignores an interrupt."""
        is_remote, wal_location, _, interrupt, *_ = Capabilities.of(MemoryBackend())
        self.assertEqual((is_remote, wal_location, interrupt()), (False, None, None))

    def test_declared(self) -> None:
        """PostgreSQL has all capabilities."""
        backend = postgresql.make("postgresql:///kv")
        self.assertEqual(Capabilities.of(backend)[:4], (True, backend.wal_location, True, backend.interrupt))

    def test_former_name(self) -> None:
        """Plugins for release 0.1.1 declare ``log_location``, with classes from ``storage.durablelog``."""

        class Log(DurableLog):
            release = _abandon = _write = None

        class Location(LogLocation):
            exists = create = None

            def open(self):
                return Log(), Recovered()

        class Plugin(MemoryBackend):
            log_location = Location()

        wal, _ = Capabilities.of(Plugin()).wal_location.open()
        self.assertIsInstance(wal, DurableWAL)
