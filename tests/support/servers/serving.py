"""``tkv service serve`` as a process, and what tests need to compare its answers with Consul's."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPConnection
from typing import Any, Final

import consul

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.cluster import until
from tests.support.servers.processes import HANG_S, free_ports

HOST: Final = "127.0.0.1"


@dataclass
class Response:
    status: int
    fields: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


def request(port: int, target: str, method: str = "GET", body: object = None) -> Response:
    """Send a request. A body is sent as JSON, unless it is ``bytes``."""
    connection = HTTPConnection(HOST, port, timeout=HANG_S)
    try:
        connection.request(method, target, body if body is None or isinstance(body, bytes) else json.dumps(body))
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
        log = self.path("serve.log")
        with log.open("wb") as output:
            self.serving = subprocess.Popen(command, env=self.environment(), stderr=output)
        self.addCleanup(self.serving.wait)
        self.addCleanup(self.serving.kill)

        def is_ready() -> bool:
            self.assertIsNone(self.serving.poll(), log.read_text())
            return self.agent_answers()

        until("serve answers", is_ready)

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
