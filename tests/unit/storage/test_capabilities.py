"""The optional attributes of a backend."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.plugins.postgresql import postgresql
from twistedkv.storage.backend import Backend, Batch
from twistedkv.storage.capabilities import OPTIONAL, Capabilities, declared_in
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.encryption.database import RewritableBackend
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.optional import overrides
from twistedkv.storage.paging import SizedBackend, scan_page


class CapabilitiesTests(SynchronousTestCase):
    def test_defaults(self) -> None:
        """A plugin that declares nothing is local, cannot store the WAL, and ignores an interrupt."""
        is_remote, wal_location, _, interrupt, *_ = Capabilities.of(MemoryBackend())
        self.assertEqual((is_remote, wal_location, interrupt()), (False, None, None))

    def test_declared(self) -> None:
        """PostgreSQL has all capabilities."""
        backend = postgresql.make("postgresql:///kv")
        self.assertEqual(Capabilities.of(backend)[:4], (True, backend.wal_location, True, backend.interrupt))

    def test_all_are_declared(self) -> None:
        """Our backends have no method for the member that encryption does not know."""
        not_for_the_member = {"dialect", "reading"}
        known = {*vars(Backend), *OPTIONAL, *not_for_the_member, *vars(RewritableBackend)}
        for backend in (MemoryBackend(), postgresql.make("postgresql:///kv")):
            self.assertEqual([name for name in dir(backend) if not name.startswith("_") and name not in known], [])

    def test_declaration_must_say_what_it_exposes(self) -> None:
        """Without that, neither a method nor an attribute can be added."""

        class Method:
            def scan_faster(self): ...

        class Attribute:
            is_fast: bool

        self.assertIn("scan_faster", str(self.assertRaises(TypeError, declared_in, Method)))
        self.assertIn("is_fast", str(self.assertRaises(TypeError, declared_in, Attribute)))

    def test_inherited_defaults_do_not_count_as_capabilities(self) -> None:
        """A plugin that inherits from a protocol gets the defaults, and does not count as having those methods."""

        class Plugin(MemoryBackend, SizedBackend):
            pass

        backend = Plugin()
        backend.write(Batch([put(2, b"a"), put(3, b"b")]))
        self.assertEqual(scan_page(backend, 0, EVERYTHING, 10, 1), ([put(2, b"a")], True))
        self.assertFalse(overrides(backend, SizedBackend.surviving_page))
        self.assertTrue(overrides(backend, SizedBackend.columns_at))
