"""The options of the client port, which must apply in every state of a member."""

from contextlib import closing
from http.client import HTTPConnection, HTTPResponse

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, free_ports

_ORIGIN = "http://app.example:8080"


def _ask(port: int, method: str, path: str, **fields: str) -> HTTPResponse:
    with closing(HTTPConnection("127.0.0.1", port, timeout=HANG_S)) as connection:
        connection.request(method, path, headers=fields)
        response = connection.getresponse()
        response.read()
        return response


class PortOptionsCase(ServerCase):
    """Sets the options for one server without TLS, and checks their effects."""

    def set_options(self, server: ServerProcess) -> None:
        """Call this before the server starts."""
        (self._metrics_port,) = free_ports(1)
        server.options += (
            "--host-whitelist=127.0.0.1",
            f"--cors={_ORIGIN}",
            "--enable-grpc-gateway=false",
            f"--listen-metrics-urls=http://127.0.0.1:{self._metrics_port}",
        )

    def assert_options_apply(self, server: ServerProcess) -> None:
        """Wait for the ports, and check them. The metrics port accepts any host name, and has no API."""
        port, metrics = server.port, self._metrics_port
        until("the ports are open", lambda: _ask(metrics, "GET", "/metrics", Host="other.example").status == 200)
        for path in ("/metrics", "/openapi.json"):
            self.assertEqual(_ask(port, "GET", path, Host="other.example").status, 421)
        allowed = _ask(port, "GET", "/metrics", Origin=_ORIGIN)
        self.assertEqual((allowed.status, allowed.headers["Access-Control-Allow-Origin"]), (200, _ORIGIN))
        self.assertNotIn("json", _ask(port, "POST", "/v3/kv/range").headers["Content-Type"])
        self.assertEqual(_ask(port, "GET", "/openapi.json").status, 200)
        self.assertNotEqual(_ask(metrics, "GET", "/openapi.json").status, 200)
