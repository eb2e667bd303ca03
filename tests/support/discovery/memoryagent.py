"""Sends requests for Consul's API to an agent in memory."""

import json
from dataclasses import dataclass
from typing import Any

from twisted.internet.testing import StringTransport

from tests.support.clientside.memorycommands import MemoryCommandCase
from tests.support.protocols.fakes import slicer_on
from twistedkv.agent.http.catalog import CatalogSite
from twistedkv.agent.http.consul import resource
from twistedkv.agent.http.consul.resource import ConsulSettings
from twistedkv.agent.nodes import Node
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.pb.methods import TXN
from twistedkv.pb.rpc_pb2 import TxnRequest

NODE = Node("n1", "10.0.0.9")


@dataclass
class Response:
    status: int
    fields: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        assert self.status == 200, self.body
        return json.loads(self.body)

    @property
    def index(self) -> int:
        return int(self.fields["x-consul-index"])


class AgentCase(MemoryCommandCase):
    """Tests of the agent's HTTP server, whose catalog follows the cluster."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(resource, "Slicer", slicer_on)
        self.sent: list[StringTransport] = []
        self.catalog = Catalog(self.channel(), with_nodes=True)
        self.run_now(self.catalog.__aenter__())
        self.serve(self.catalog)

    def tearDown(self) -> None:
        self.run_now(self.catalog.__aexit__(None, None, None))
        super().tearDown()

    def serve(self, catalog: Catalog, datacenter: str = "dc1", node: Node = NODE, **settings: Any) -> None:
        self.site: Any = CatalogSite(catalog, self.cluster.reactor, ConsulSettings(datacenter, node=node, **settings))
        self.site.timeOut = None

    def change(self, *transactions: TxnRequest) -> None:
        for each in transactions:
            self.call(TXN, each)
        self.cluster.advance(0.1)

    def send(self, target: str, method: str = "GET", field: str = "Accept: */*", body: bytes = b"") -> StringTransport:
        transport = StringTransport()
        self.sent.append(transport)
        self.connection = self.site.buildProtocol(None)
        self.connection.makeConnection(transport)
        head = f"{method} /v1/{target} HTTP/1.0\r\n{field}\r\nContent-Length: {len(body)}\r\n\r\n"
        self.connection.dataReceived(head.encode() + body)
        return transport

    def received(self, transport: StringTransport) -> Response:
        head, _, body = transport.value().partition(b"\r\n\r\n")
        self.assertTrue(head, "there is no response")
        first, *lines = head.decode().lower().split("\r\n")
        return Response(int(first.split()[1]), dict(line.split(": ", 1) for line in lines), body)

    def get(self, target: str, **options: str) -> Response:
        return self.received(self.send(target, **options))
