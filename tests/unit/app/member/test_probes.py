"""Which ports a member opens while it starts or heals."""

from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.grpcpeers import Counts
from twistedkv.api.standby import LeaderlessEndpoints, RepairEndpoints, StandbyEndpoints, StartEndpoints
from twistedkv.app.member.ports import ClientPorts
from twistedkv.app.member.probes import START_S, ProbesService
from twistedkv.app.pki.files.options import tls_for_clients
from twistedkv.app.repair.state import RepairTracker
from twistedkv.config.load import load_config
from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.layer import ServerContext


class ProbesTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = reactor = MemoryReactorClock()
        config = load_config({"listen-metrics-urls": "http://127.0.0.1:2381"}, {})
        tls = ServerContext(tls_for_clients(config), reactor)
        self.ports = ClientPorts(
            config, reactor, WriteBatch(reactor), tls, float, memory=MemoryAccount(), on_client=lambda _: None
        )
        self.repair = RepairTracker(reactor.seconds)
        self.probes = ProbesService(self.repair, self.ports, Counts(), reactor)
        self.probes.startService()

    def opened(self) -> list[int]:
        return [port for port, *_ in self.reactor.tcpServers]

    def test_opens_the_port_only_during_a_repair(self) -> None:
        """A quick start opens nothing early, and a healing only the metrics port."""
        self.probes.open_if_repairing()
        self.assertEqual(self.opened(), [])
        self.repair.suspect("damage")
        self.probes.open_if_repairing()
        self.assertEqual(self.opened(), [2381])

    def test_slow_start(self) -> None:
        self.reactor.advance(START_S)
        self.assertEqual(self.opened(), [2381])

    def test_quick_start_keeps_its_endpoints(self) -> None:
        self.ports.serve_monitoring(RepairEndpoints(), Counts())
        replaced = []
        self.patch(self.ports, "serve_monitoring", lambda *arguments: replaced.append(arguments))
        self.reactor.advance(START_S)
        self.assertEqual(replaced, [])

    def test_alive_but_not_ready(self) -> None:
        """Each state in which a process does not serve passes the liveness probes, and no others."""
        probes = [
            ("/livez", {}, 200),
            ("/livez/serializable_read", {}, 200),
            ("/health", {"serializable": ["true"], "exclude": ["NOSPACE"]}, 200),
            ("/health", {"serializable": ["false"]}, 503),
            ("/health", {}, 503),
            ("/readyz", {"serializable": ["true"]}, 503),
        ]
        states = (StartEndpoints(), RepairEndpoints(), LeaderlessEndpoints(bytes), StandbyEndpoints(str, bytes))
        for endpoints in states:
            for path, query, status in probes:
                response = self.successResultOf(Deferred.fromCoroutine(endpoints.answer("GET", path, query)))
                self.assertEqual(response.status, status, (endpoints, path, query))

    def test_client_port_passes_only_livez(self) -> None:
        """A load balancer that asks for a serializable read must not choose a process that refuses such reads."""
        probes = [("/livez", {}, 200), ("/health", {"serializable": ["true"], "exclude": ["NOSPACE"]}, 503)]
        states = (LeaderlessEndpoints(bytes, on_client_port=True), StandbyEndpoints(str, bytes, on_client_port=True))
        for endpoints in states:
            for path, query, status in probes:
                response = self.successResultOf(Deferred.fromCoroutine(endpoints.answer("GET", path, query)))
                self.assertEqual(response.status, status, (endpoints, path))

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
