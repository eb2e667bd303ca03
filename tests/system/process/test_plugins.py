"""The storage plugins in ``docs/plugins.md`` work. ``make test-install`` also installs the first as the page says.

The one for a server is tested in ``tests/postgresql/test_plugin.py``, and DuckDB in ``tests/long/test_plugins.py``.
"""

from __future__ import annotations

from tests.support.pluginpage import TEST_MODULE
from tests.support.servers.plugins import PluginCase


class PluginTests(PluginCase):
    """Each plugin passes the contract's tests, and a member on it survives a kill."""

    def test_plugin(self) -> None:
        """The plugin for LMDB works."""
        self.install("An example: LMDB")
        self.assert_passes_contract(TEST_MODULE)
        self.assert_survives_kills(f"lmdb://{self.directory}/lmdb")
        self.assertTrue((self.directory / "lmdb" / "data.mdb").exists())

    def test_sql_plugin(self) -> None:
        """A dialect with nothing but the portable defaults works."""
        self.install("An SQL database")
        self.assert_passes_contract("test_twistedkv_tinysql")
        self.assert_survives_kills(f"tinysql:///{self.directory}/tiny.db")
        self.assertTrue((self.directory / "tiny.db").exists())
