"""The storage plugins in ``examples/plugins`` work. ``make test-install`` also installs one beside the wheel.

The one for a server is tested in ``tests/postgresql/test_plugin.py``, and DuckDB in
``tests/long/databases/test_plugins.py``.
"""

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.manual.documentation import blocks
from tests.support.manual.pluginpage import PLUGINS, source_of
from tests.support.servers.cases.plugins import PluginCase


class PluginTests(PluginCase):
    """Each plugin passes the contract's tests, and a member on it survives a kill."""

    def test_plugin(self) -> None:
        """The plugin for LMDB works."""
        self.install("lmdb")
        self.assert_passes_contract("test_twistedkv_lmdb")
        self.assert_survives_kills(f"lmdb://{self.directory}/lmdb")
        self.assertTrue((self.directory / "lmdb" / "data.mdb").exists())

    def test_sql_plugin(self) -> None:
        """A dialect with nothing but the portable defaults works."""
        self.install("tinysql")
        self.assert_passes_contract("test_twistedkv_tinysql")
        self.assert_survives_kills(f"tinysql:///{self.directory}/tiny.db")
        self.assertTrue((self.directory / "tiny.db").exists())


class PageTests(SynchronousTestCase):
    def test_example(self) -> None:
        """``docs/plugins.md`` shows the code and the entry point of the plugin that is tested here."""
        shown = {block.language: block.code for block in blocks((ROOT / "docs" / "plugins.md").read_text())}
        self.assertEqual(shown["python"], source_of("tinysql"))
        self.assertIn(shown["toml"], (PLUGINS / "tinysql" / "pyproject.toml").read_text())
