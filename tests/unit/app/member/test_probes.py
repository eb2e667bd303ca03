"""Which ports a member opens while it heals."""

from __future__ import annotations

from twisted.internet.error import CannotListenError
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.grpcpeers import Counts
from twistedkv.api.standby import RepairEndpoints
from twistedkv.app.member.ports import ClientPorts
from twistedkv.app.member.probes import ProbesService
from twistedkv.app.pki.files.options import tls_for_clients
from twistedkv.app.repair.state import RepairTracker
from twistedkv.config.load import load_config
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.layer import ServerContext


class ProbesTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = reactor = MemoryReactorClock()
        config = load_config({"listen-metrics-urls": "http://127.0.0.1:2381"}, {})
        tls = ServerContext(tls_for_clients(config), reactor)
        self.ports = ClientPorts(config, reactor, WriteBatch(reactor), tls, float, on_client=lambda _: None)
        self.repair = RepairTracker(reactor.seconds)
        self.probes = ProbesService(self.repair, self.ports, Counts())
        self.probes.startService()

    def opened(self) -> list[int]:
        return [port for port, *_ in self.reactor.tcpServers]

    def test_opens_the_port_only_during_a_repair(self) -> None:
        """An ordinary start opens nothing early, and a healing only the metrics port."""
        self.probes.open_if_repairing()
        self.assertEqual(self.opened(), [])
        self.repair.suspect("damage")
        self.probes.open_if_repairing()
        self.assertEqual(self.opened(), [2381])

    def test_port_in_use(self) -> None:
        """The healing goes on, and the port is opened when the member serves."""

        def refuse(*arguments: object, **options: object) -> None:
            raise CannotListenError("127.0.0.1", 2381, OSError("in use"))

        patch = self.patch(self.reactor, "listenTCP", refuse)
        self.repair.suspect("damage")
        self.probes.open_if_repairing()
        patch.restore()
        self.ports.serve_monitoring(RepairEndpoints(), Counts())
        self.assertEqual(self.opened(), [2381])
