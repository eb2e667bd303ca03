"""What clients and load balancers learn from a standby."""

import json

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.calls import RecordedCall
from tests.support.protocols.httpfakes import PEER, FakeTransport, parse, request
from twistedkv.api.http.gateway import JSONGateway
from twistedkv.api.http.site import HTTPSite
from twistedkv.api.standby import StandbyEndpoints, refused_methods
from twistedkv.errors import NotServingError
from twistedkv.pb.health_pb2 import HealthCheckRequest, HealthCheckResponse
from twistedkv.protocols.httpserver import HTTP1Server
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.metrics.metrics import Metrics


class StandbyAnswerTests(SynchronousTestCase):
    def setUp(self) -> None:
        clock, metrics, methods = Clock(), Metrics(), refused_methods()
        endpoints = StandbyEndpoints(lambda: "another process serves this member", metrics.exposition)
        gateway = JSONGateway(methods, clock, 4096, lambda error, path: None, metrics, Slicer(clock))
        self.write_batch = WriteBatch(clock)
        server = HTTP1Server(clock, HTTPSite(endpoints, clock.seconds, gateway), self.write_batch)
        self.protocol, self.transport = server.connection(PEER), FakeTransport()
        self.protocol.makeConnection(self.transport)

    def ask(self, method: str, path: str, body: bytes = b"") -> tuple[int, bytes]:
        """Status and body of the response to a request."""
        self.transport.clear()
        with self.write_batch:
            self.protocol.dataReceived(request(path, body, method))
        status, _, answer = parse(self.transport.value())
        return status, answer

    def test_health(self) -> None:
        """A load balancer sends no clients here, and learns why. The process itself is alive."""
        status, body = self.ask("GET", "/health")
        expected = {"health": "false", "reason": "standby: another process serves this member"}
        self.assertEqual((status, json.loads(body)), (503, expected))
        self.assertEqual(self.ask("GET", "/readyz"), (503, b"[-]standby: another process serves this member\n\n"))
        self.assertEqual(self.ask("GET", "/livez"), (200, b"ok\n"))

    def test_information(self) -> None:
        """Version and metrics are those of this process."""
        status, body = self.ask("GET", "/version")
        self.assertEqual((status, json.loads(body)["etcdcluster"]), (200, "not_decided"))
        status, body = self.ask("GET", "/metrics")
        self.assertEqual(status, 200)
        self.assertIn(b"\nprocess_start_time_seconds ", body)
        self.assertNotIn(b"has_leader", body)
        self.assertIn(b'\ntwistedkv_standby{state="another process serves this member"} 1\n', body)

    def test_everything_else_is_refused(self) -> None:
        """The JSON gateway, the v2 API and unknown paths answer 503 at once."""
        status, body = self.ask("POST", "/v3/kv/range", b'{"key":"YQ=="}')
        self.assertEqual((status, json.loads(body)["code"]), (503, 14))
        self.assertEqual(self.ask("GET", "/v2/keys/a")[0], 503)
        self.assertEqual(self.ask("GET", "/")[0], 503)

    def test_calls(self) -> None:
        """Each method refuses calls with the error after which etcd's clients repeat any call on another server."""
        for path, method in refused_methods().by_path.items():
            if "grpc.health" not in path:
                self.assertIsInstance(RecordedCall(method).run().error, NotServingError, path)

    def test_health_service(self) -> None:
        """The gRPC health service says that this process does not serve."""
        check = refused_methods().by_path["/grpc.health.v1.Health/Check"]
        (answer,) = RecordedCall(check, HealthCheckRequest().SerializeToString()).run().sent
        self.assertEqual(HealthCheckResponse.FromString(answer).status, HealthCheckResponse.NOT_SERVING)
