"""Storage URLs and plugins."""

import shlex
import sys
from importlib import invalidate_caches
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from twistedkv.app.data.urls import (
    canonical_storage,
    former_storage,
    keeps_data,
    open_backend,
    record_storage,
    recorded_storage,
    shown_storage,
    without_password,
)
from twistedkv.plugins.memory import memory
from twistedkv.plugins.postgresql import postgresql
from twistedkv.plugins.sqlite import sqlite
from twistedkv.storage.backend import BackendError, Batch
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.sql.backend import SQLBackend

PLUGIN = """
from zope.interface import implementer

from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.memory import MemoryBackend


class OtherBackend(MemoryBackend):
    pass


@implementer(IStoragePlugin)
class OtherPlugin:
    schemes = ("other",)
    example = "other://place"

    def make(self, url):
        if url.endswith("secret"):
            raise ValueError("it has no place")
        return OtherBackend()


plugin = OtherPlugin()
"""

# Its URLs are like other:place;secret, and the case of the place does not matter.
PLUGIN_WITH_RULES = PLUGIN.replace(
    "    def make(",
    """
    def location_of(self, url):
        if ";" not in url:
            raise ValueError("it has no semicolon")
        return url.partition(";")[0]

    def normalized_location(self, location):
        return location.lower()

    def make(""",
)


class OpenBackendTests(SynchronousTestCase):
    """Creating a backend from a URL."""

    def complaint(self, url: str) -> str:
        """The error message for an invalid URL."""
        complaint = str(self.assertRaises(BackendError, open_backend, url))
        self.assertEqual(len(complaint.splitlines()), 1)
        return complaint

    def test_messages_show_no_password(self) -> None:
        """In messages a URL only has scheme, host and path."""
        for url, shown in (
            ("postgresql+psycopg://me:secret@db:5432/kv?password=secret", "postgresql+psycopg://db:5432/kv"),
            ("postgresql://me:sec/ret?@db/kv", "postgresql://db/kv"),
            ("postgresql://me@db/kv", "postgresql://db/kv"),
            ("sqlite:////var/lib/a@b/kv.db", "sqlite:////var/lib/a@b/kv.db"),
            ("postgresql://me:sec/r?e@t@db/kv", "postgresql:…"),  # characters that should have been encoded
            ("postgres://db:5432/kv?password=sec@ret", "postgres://db:5432/kv"),
            ("postgres://me@/kv?host=/run&oauth_client_secret=secret", "postgres:///kv?host=/run"),
        ):
            self.assertEqual(without_password(url), shown)

    def test_storage_for_an_option(self) -> None:
        """Without its password, a URL still has everything else that selects the database."""
        for url, shown, complete in (
            (
                "postgresql://me:secret@db/kv?sslpassword=x&host=/run&Password=x",
                "postgresql://me@db/kv?host=/run",
                False,
            ),
            ("postgresql://db/kv?password=secret", "postgresql://db/kv", False),
            ("postgres://db:1/kv?pass%77ord=a@b&scram_client_key=x", "postgres://db:1/kv", False),
            ("postgresql://me@db/kv?host=/run", "postgresql://me@db/kv?host=/run", True),
            ("sqlite:///kv.db", f"sqlite:///{Path.cwd()}/kv.db", True),
            ("other:place", "other:place", True),
        ):
            self.assertEqual(shown_storage(url), (shown, complete))

    def test_record_of_the_storage(self) -> None:
        """A data directory remembers its storage without secrets, also after it was moved."""
        directory = Path(self.mktemp())
        directory.mkdir()
        self.assertIsNone(recorded_storage(directory))
        for url, shown in (
            ("postgresql://me:secret@db:5432/kv?password=secret", "postgresql://db:5432/kv"),
            ("memory:", "postgresql://db:5432/kv"),  # nothing to remember
            ("Memory://", "postgresql://db:5432/kv"),
            (f"SQLite:///{directory}/../{directory.name}/kv.db", f"sqlite:///{directory.absolute()}/kv.db"),
        ):
            record_storage(directory, url)
            self.assertEqual(recorded_storage(directory), shown)
        self.assertIsNone(former_storage(directory, f"sqlite:///{directory}/kv.db"))
        moved = directory.rename(self.mktemp())
        self.assertEqual(recorded_storage(moved), f"sqlite:///{moved.absolute()}/kv.db")
        record_storage(moved / "missing", "sqlite:///kv.db")  # logs a warning; the member starts

    def test_record_of_an_earlier_release(self) -> None:
        """A record without parameters still matches its URL, with any scheme. A new one also tells servers apart."""
        directory = Path(self.mktemp())
        directory.mkdir()
        (directory / "twistedkv.db.url").write_text("postgresql+psycopg:///kv\n")
        for scheme in ("postgresql+psycopg", "postgres"):
            self.assertIsNone(former_storage(directory, f"{scheme}://me@/kv?host=a:1&host=b:2"))
        record_storage(directory, "postgres://me@/kv?host=a")
        self.assertEqual(former_storage(directory, "postgres://me@/kv?host=b"), "postgresql:///kv?host=a")

    def test_memory(self) -> None:
        """``memory:`` is a backend without persistence."""
        self.assertIsInstance(open_backend("memory:"), MemoryBackend)

    def test_sqlite_makes_the_file(self) -> None:
        """``sqlite:///path`` creates the file when the backend is opened, not before."""
        path = Path(self.mktemp())
        for url in (f"sqlite:///{path}", f"sqlite:///{path.absolute()}", f"SQLite:///{path}"):
            backend = open_backend(url)
            self.assertFalse(path.exists())
            backend.open()
            backend.write(Batch([put(1, b"key")]))
            self.assertTrue(path.exists())
            self.assertEqual(backend.scan(0, EVERYTHING, 10), [put(1, b"key")])
            backend.close()
            path.unlink()

    def test_postgresql_by_both_names(self) -> None:
        """``postgresql`` and ``postgresql+psycopg`` are the same; nothing connects yet."""
        for scheme in ("postgresql", "postgresql+psycopg"):
            self.assertIsInstance(open_backend(f"{scheme}://user:secret@nowhere.invalid/kv"), SQLBackend)

    def test_unknown_scheme(self) -> None:
        """The error for an unknown scheme lists the supported ones."""
        self.assertEqual(
            self.complaint("bolt:///var/lib/kv"),
            "unknown storage bolt:…; supported are memory:, mysql://user@host/database, "
            "postgresql://user@host/database, sqlite:///path/to/file.db",
        )

    def test_schemes_of_other_programs(self) -> None:
        """The error for a scheme that other programs use names ours."""
        for scheme, ours in {
            "PG": "postgresql",
            "postgresql+psycopg2": "postgresql",
            "sqlite3": "sqlite",
            "sqlite+aiosqlite": "sqlite",
        }.items():
            complaint = self.complaint(f"{scheme}://me:secret@db/kv")
            self.assertEqual(complaint, f"unknown storage {scheme}:…; write {ours}:… instead")

    def test_no_scheme(self) -> None:
        """The error for a path shows the URL."""
        self.assertIn("write sqlite:////var/lib/kv.db", self.complaint("/var/lib/kv.db"))
        self.assertIn("sqlite:///path/to/file.db", self.complaint("kv.db"))

    def test_relative_path(self) -> None:
        """The error for a relative path after two slashes shows the URL that was probably meant."""
        self.assertIn("sqlite:///data/kv.db", self.complaint("sqlite://data/kv.db"))

    def test_special_characters_in_a_password(self) -> None:
        """The error says how to write them, and does not show the part that looks like a host."""
        self.assertIn("%40", self.complaint("postgresql://me:pass@secret@db/kv"))

    def test_broken_urls(self) -> None:
        """The error for an invalid URL is one line with an example, and without the password."""
        for url in (
            "sqlite:",
            "sqlite://",
            "sqlite:///",
            "sqlite://file.db",
            "sqlite:///:memory:",
            "sqlite:///file.db?mode=secret",
            "memory:secret",
            "postgresql://user:a@secret/b@host/kv",
            "host=db password=secret:1",
            "postgresql://user:secret@host:port/kv",
            "postgresql:user:secret",
            "secret",
        ):
            complaint = self.complaint(url)
            self.assertIn("///path/to/file.db" if url[0] == "s" else ":", complaint)
            self.assertNotIn("secret", complaint)

    def test_plugins_provide_the_interface(self) -> None:
        """Our own plugins implement the public interface."""
        for plugin in (memory, sqlite, postgresql):
            self.assertTrue(verifyObject(IStoragePlugin, plugin))


class ThirdPartyTests(SynchronousTestCase):
    """Plugins of other packages."""

    def setUp(self) -> None:
        """Create a directory for packages, in which modules are not found before they are needed."""
        self.site = Path(self.mktemp()).absolute()
        self.site.mkdir()
        self.patch(sys, "path", [*sys.path, str(self.site)])
        self.patch(sys, "modules", sys.modules.copy())

    def install(self, entry_point: str, **modules: str) -> None:
        """Install the package ``other-storage``, or another version of it."""
        metadata = self.site / "other_storage-1.dist-info"
        metadata.mkdir(exist_ok=True)
        (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: other-storage\nVersion: 1\n")
        (metadata / "entry_points.txt").write_text(f"[twistedkv.storage]\n{entry_point}\n")
        for name, text in modules.items():
            (self.site / f"{name}.py").write_text(text)
        invalidate_caches()

    def complaint(self, url: str) -> str:
        """The error message for a plugin that cannot be used."""
        complaint = str(self.assertRaises(BackendError, open_backend, url))
        self.assertEqual(len(complaint.splitlines()), 1)
        return complaint

    def test_entry_point(self) -> None:
        """The scheme, in upper or lower case, is the name of the entry point."""
        self.install("other = other_storage:plugin", other_storage=PLUGIN)
        for url in ("other://place", "Other://place"):
            self.assertEqual(type(open_backend(url)).__name__, "OtherBackend")
        self.assertEqual(
            self.complaint("other://secret"), "bad storage URL other:…: it has no place, for example other://place"
        )

    def test_own_rules_for_urls(self) -> None:
        """A plugin's methods decide what is shown and recorded, and the others have their defaults."""
        self.install("other = other_storage:plugin", other_storage=PLUGIN_WITH_RULES)
        self.assertEqual(without_password("other:Place;secret"), "other:Place")
        self.assertEqual(without_password("other:secret"), "other:…")
        record_storage(self.site, "other:Place;secret")
        self.assertEqual(recorded_storage(self.site), "other:place")
        self.assertIsNone(former_storage(self.site, "other:PLACE;changed"))
        self.assertEqual(former_storage(self.site, "other:elsewhere;secret"), "other:place")
        self.assertTrue(keeps_data("other:Place;secret"))

    def test_default_rules_for_urls_apply_without_a_plugin_method(self) -> None:
        """The default rules for URLs apply to a plugin without its own, a broken plugin, and an unknown scheme."""
        self.install("other = other_storage:plugin\nbroken = no_such_module:plugin", other_storage=PLUGIN)
        for scheme in ("other", "broken", "unknown"):
            url = f"{scheme}://me:secret@db/kv?token=secret&mode=fast"
            self.assertEqual(canonical_storage(url), f"{scheme}://db/kv")
            self.assertEqual(shown_storage(url), (f"{scheme}://me@db/kv?mode=fast", False))

    def test_unknown_scheme_names_entry_points(self) -> None:
        """The error for an unknown scheme also lists the plugins of other packages, without importing them."""
        self.install("other = no_such_module:plugin")
        self.assertRegex(self.complaint("bolt:"), "^unknown storage bolt:…; supported are memory:, .*, other:…$")

    def test_plugin_that_cannot_be_imported(self) -> None:
        """The error names the package, the reason, and the command that may help."""
        for name, module, reason in (
            ("without_driver", "import no_such_driver", "ModuleNotFoundError: No module named 'no_such_driver'"),
            ("too_old", "raise RuntimeError('too\\nold')", "RuntimeError: too old"),
            ("empty", "", "AttributeError: module 'empty' has no attribute 'plugin'"),
        ):
            self.install(f"other = {name}:plugin", **{name: module})
            self.assertEqual(
                self.complaint("other://place"),
                f"cannot import the plugin for other:… ({reason}); to update it and install what it needs, run "
                f"{shlex.quote(sys.executable)} -m pip install --upgrade other-storage",
            )

    def test_wrong_object(self) -> None:
        """The error says that the entry point must name a plugin, and not, for example, its class."""
        self.install("other = other_storage:OtherPlugin", other_storage=PLUGIN)
        self.assertEqual(
            self.complaint("other://place"),
            "the package other-storage has no valid plugin for other:…; its entry point must name an object with the "
            "method make(url), but other_storage:OtherPlugin is <class 'other_storage.OtherPlugin'>",
        )
