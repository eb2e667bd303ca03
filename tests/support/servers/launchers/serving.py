"""``tkv service serve`` as a process, and what tests need to compare its answers with Consul's."""

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any, Final

import consul

from tests.support.clients.programs import Binary, run
from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.consul import program
from tests.support.servers.launchers.processes import HANG_S, TLSFiles, TwistedkvProcess, free_ports

HOST: Final = "127.0.0.1"
TOKEN: Final = "a-long-shared-secret"


@dataclass
class Response:
    status: int
    fields: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


def request(
    port: int, target: str, method: str = "GET", body: object = None, fields: dict[str, str] | None = None
) -> Response:
    """Send a request. A body is sent as JSON, unless it is ``bytes``."""
    connection = HTTPConnection(HOST, port, timeout=HANG_S)
    try:
        encoded = body if body is None or isinstance(body, bytes) else json.dumps(body)
        connection.request(method, target, encoded, fields or {})
        response = connection.getresponse()
        return Response(response.status, {k.lower(): v for k, v in response.getheaders()}, response.read())
    finally:
        connection.close()


class ServeCase(CommandCase):
    """Tests of an agent that uses :attr:`server` and serves HTTP on :attr:`port`."""

    def setUp(self) -> None:
        super().setUp()
        (self.port,) = free_ports(1)

    def serve(self, *options: str) -> None:
        """Start the agent, and wait until it has loaded the services."""
        command = [sys.executable, "-m", "twistedkv.cli", "service", "serve", f"--http={HOST}:{self.port}", *options]
        log = self.path(f"serve-{self.port}.log")
        with log.open("wb") as output:
            self.serving = subprocess.Popen(command, env=self.environment(), stderr=output)
        self.addCleanup(self.serving.wait)
        self.addCleanup(self.serving.kill)

        def is_ready() -> bool:
            self.assertIsNone(self.serving.poll(), log.read_text())
            return self.agent_answers()

        until("serve answers", is_ready)

    def serve_node(self, name: str, address: str, *options: str) -> int:
        """Start one more agent that accepts registrations. It becomes the current one, and its port is returned."""
        (self.port,) = free_ports(1)
        self.serve("--consul-register", f"--node={name}", f"--advertise-address={address}", *options)
        return self.port

    def agent_answers(self) -> bool:
        return request(self.port, "/v1/catalog/services").status == 200

    def kill_agent(self) -> None:
        self.serving.kill()
        self.serving.wait()

    def py_consul(self, **options: Any) -> Any:
        """Connect py-consul to the agent."""
        client = consul.Consul(HOST, self.port, **{"scheme": "http", **options})
        client.http.session.trust_env = False  # no proxy
        self.addCleanup(client.http.session.close)
        return client


class NodeCase(ServeCase):
    """Tests of several agents, each of which is a node in the catalog."""

    def tell(self, port: int, target: str, body: object = None) -> None:
        def has_answered() -> bool:
            response = request(port, f"/v1/agent/{target}", "PUT", body)
            self.assertIn(response.status, (200, 503), response.body)
            return response.status == 200

        until("the agent is ready", has_answered)

    def entries(self, port: int, query: str = "") -> list[Any]:
        entries: list[Any] = request(port, f"/v1/health/service/web{query}").json
        return entries

    def expect(self, port: int, expected: dict[tuple[str, str], list[str]]) -> None:
        """Wait until an agent shows these instances by node and ID, with the IDs of the checks that do not pass."""

        def found() -> object:
            return {
                (each["Node"]["Node"], each["Service"]["ID"]): [
                    check["CheckID"] for check in each["Checks"] if check["Status"] != "passing"
                ]
                for each in self.entries(port)
            }

        try:
            until("the agent shows the instances", lambda: found() == expected)
        except AssertionError:
            self.assertEqual(found(), expected)


class ConsulCommandCase(ServeCase):
    """Tests of the program ``consul`` with an agent."""

    tls: TLSFiles | None = None

    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess)
        self.variables = {"CONSUL_HTTP_ADDR": f"{HOST}:{self.port}", "HOME": str(self.home)}

    def agent_answers(self) -> bool:
        if self.tls is None:
            return super().agent_answers()
        connection = HTTPSConnection(HOST, self.port, timeout=HANG_S, context=self.tls.client_context())
        self.addCleanup(connection.close)
        connection.request("GET", "/v1/catalog/services")
        return connection.getresponse().status == 200

    def serve_securely(self, *options: str) -> None:
        """Start the agent with TLS and :data:`TOKEN`. The program gets the CA, but not the token."""
        self.tls = TLSFiles.make(self.directory / "agent-tls")
        self.path("token").write_text(f"{TOKEN}\n")
        files = {"consul-token": self.path("token"), "http-cert": self.tls.server_cert, "http-key": self.tls.server_key}
        self.serve(*options, *(f"--{name}-file={path}" for name, path in files.items()))
        self.variables |= {"CONSUL_HTTP_SSL": "true", "CONSUL_CACERT": str(self.tls.ca)}

    def consul(self, line: str, status: int = 0, **variables: str) -> str:
        ended = run(Binary(Path(program("consul"))), shlex.split(line), self.variables | variables, self.home)
        output = (ended.stdout + ended.stderr).decode()
        self.assertEqual(ended.status, status, f"{line}: {output}")
        return output


def leaves(value: Any, path: str) -> Iterator[tuple[str, object]]:
    """All values in JSON, by their paths. Checks are named by their IDs, because their order means nothing."""
    yield path, type(value) if isinstance(value, dict | list) else value
    if isinstance(value, dict):
        for name, each in value.items():
            yield from leaves(each, f"{path}.{name}")
    elif isinstance(value, list):
        for number, each in enumerate(value):
            name = each["CheckID"] if isinstance(each, dict) and "CheckID" in each else f"{number}[]"
            yield from leaves(each, f"{path}.{name}")


def without_consul_itself(value: Any) -> Any:
    """Consul lists its servers as a service, and the tags of a service in any order."""
    if isinstance(value, dict):
        return {name: sorted(tags) for name, tags in value.items() if name != "consul"}
    return value
