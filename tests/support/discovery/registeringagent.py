"""Agents in memory with which applications register through Consul's API."""

import json

from tests.support.discovery.memoryagent import NODE, AgentCase
from twistedkv.agent.http.consul import resource
from twistedkv.agent.http.consul.registration import checks, nodekeys, pending, registry, restoreguard, routes, ttlstore
from twistedkv.agent.http.consul.registration.registry import AgentRegistry
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.methods import RANGE
from twistedkv.pb.rpc_pb2 import RangeRequest

WEB = {"ID": "a", "Name": "web", "Port": 80}
TTL = {"TTL": "30s"}
PASSING = TTL | {"Status": "passing"}


class RegistrationCase(AgentCase):
    """Requests go to the agent that was started or chosen last."""

    def setUp(self):
        super().setUp()
        self.said, self.running = [], []
        for module in (checks, nodekeys, pending, registry, resource, restoreguard, routes, ttlstore):
            self.patch(module, "say", self.said.append)
        self.start()

    def tearDown(self):
        while self.running:
            self.registry = self.running[-1]
            self.stop()
        super().tearDown()

    def start(self, node=NODE, **options):
        self.use(AgentRegistry(self.channel(), self.catalog, node, **options))
        self.run_now(self.registry.__aenter__())
        self.running.append(self.registry)
        self.cluster.advance(0.1)
        return self.registry

    def use(self, agent):
        self.registry = agent
        self.serve(self.catalog, registry=agent)

    def stop(self):
        self.running.remove(self.registry)
        self.run_now(self.registry.leave())

    def kill(self):
        self.running.remove(self.registry)
        self.run_now(self.registry.__aexit__())

    def begin_put(self, target, body=None, **options):
        return self.send(f"agent/{target}", "PUT", body=b"" if body is None else json.dumps(body).encode(), **options)

    def status_of(self, target, body=None, **options):
        transport = self.begin_put(target, body, **options)
        for _ in range(100):
            self.cluster.pump()
            if transport.value():
                break
            self.cluster.advance(0.1)
        return self.received(transport).status

    def tell(self, target, body=None):
        self.assertEqual(self.status_of(target, body), 200)

    def register(self, query="", **fields):
        self.tell(f"service/register{query}", WEB | fields)

    def ids(self, query="?passing"):
        return [each["Service"]["ID"] for each in self.get(f"health/service/web{query}").json]

    def statuses(self):
        return {check_id: check["Status"] for check_id, check in self.get("agent/checks").json.items()}

    def keys(self, prefix):
        key, end = prefix_range(prefix)
        return {pair.key.decode(): pair for pair in self.call(RANGE, RangeRequest(key=key, range_end=end)).kvs}
