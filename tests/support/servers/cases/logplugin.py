"""The plugin of ``examples/plugins`` that keeps the log in PostgreSQL, with a driver that twistedkv does not use."""

import os
import shutil
from random import Random

from tests.support.load.crash import FAST_ELECTION, CrashTest
from tests.support.load.standby import TakeoverTest
from tests.support.servers.cases.owncertificates import OwnCertificatesProcess
from tests.support.servers.cases.plugins import PluginCase, tinypg_url
from tests.support.servers.cases.standby import StandbyPair
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import UNSAFE, Server, connect


class PluginServer(Server):
    """A server on which a transaction that is left open never sees later commits."""

    def __init__(self, driver: str) -> None:
        super().__init__(f"{UNSAFE} -c default_transaction_isolation=serializable")
        self._driver = driver

    @property
    def storage(self) -> str:
        return tinypg_url(self, self._driver).replace("tinypg", "tinylog", 1)


class LogPluginCase(PluginCase):
    """Installs the plugin, and the one that it builds on, for all processes that the test starts."""

    driver: str

    def setUp(self) -> None:
        super().setUp()
        self.install("tinypg")
        shutil.rmtree(self.project)
        self.install("tinylog")
        self.patch(os, "environ", {**os.environ, "PYTHONPATH": str(self.packages)})

    def start_server(self) -> PluginServer:
        server = PluginServer(self.driver)
        self.addCleanup(server.remove)
        return server

    def start_pair(self) -> StandbyPair:
        pair = StandbyPair(self.directory, FAST_ELECTION, lambda: PluginServer(self.driver))
        self.addCleanup(pair.stop)
        pair.start()
        return pair


class LogPluginMixin:
    """For a :class:`LogPluginCase`."""

    def test_contract(self) -> None:
        """The plugin passes the contract of the log."""
        self.assert_passes_contract("test_twistedkv_tinylog", TINYLOG_URL=self.start_server().storage)

    def test_lost_data_directory(self) -> None:
        """A member that is killed and loses its disk keeps every acknowledged write, and its CA."""
        storage = self.start_server().storage
        options = (*FAST_ELECTION, f"--storage={storage}", "--log-in-storage")
        member = OwnCertificatesProcess(self.directory / "member", None, options)
        self.addCleanup(member.kill9)
        member.start()
        authority = (member.pki / "ca.crt").read_bytes()
        crash_test = CrashTest(member, Random(1), repair=lambda: shutil.rmtree(member.data))
        crash_test.round(0)
        self.assertGreaterEqual(crash_test.auditor.acknowledged, 20)
        self.assertEqual((member.pki / "ca.crt").read_bytes(), authority)

    def test_takeover(self) -> None:
        """A standby takes over with every acknowledged write. Neither process keeps a transaction open."""
        pair = self.start_pair()
        takeover = TakeoverTest(pair, Random(1))
        takeover.round(0)
        self.assertGreaterEqual(takeover.auditor.acknowledged, 20)
        with connect(pair.database.url) as connection:
            now = connection.execute("SELECT clock_timestamp()").fetchone()
            older = "SELECT query FROM pg_stat_activity WHERE backend_type = 'client backend' AND xact_start < %s"
            until("all transactions have ended", lambda: not connection.execute(older, now).fetchall())
