"""Consul's clients follow ``tkv service serve``, and its answers are those of a real Consul."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final
from urllib.parse import urlencode

import consul

from tests.support.discovery.statuses import gone, registered
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.consul import program, start_consul, start_traefik
from tests.support.servers.launchers.processes import TwistedkvProcess, free_ports
from tests.support.servers.launchers.prometheus import PrometheusProcess
from tests.support.servers.launchers.serving import HOST, ServeCase, leaves, request, without_consul_itself
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import CheckResult
from twistedkv.pb.rpc_pb2 import TxnRequest

WELL: Final = CheckResult("http", True, "200 OK")
SICK: Final = CheckResult("disk", False, "it is full")


class CatalogCase(ServeCase):
    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.writer = self.client(self.server)
        self.serve()

    def change(self, *transactions: TxnRequest) -> None:
        for each in transactions:
            self.assertEqual(self.writer.call(each).code, 0)


class ClientTests(CatalogCase):
    def setUp(self) -> None:
        super().setUp()
        self.a, self.b, self.c = (
            Instance("web", f"{HOST}:{port}", ["traefik.enable=true"], meta={"zone": "a"}) for port in free_ports(3)
        )

    def test_traefik(self) -> None:
        """Traefik has the passing instances, whether it polls or watches."""
        endpoint = f"--providers.consulCatalog.endpoint.address={HOST}:{self.port}"
        polling = start_traefik(self, endpoint, "--providers.consulCatalog.refreshInterval=200ms")
        watching = start_traefik(
            self,
            endpoint,
            "--providers.consulCatalog.refreshInterval=1h",
            "--providers.consulCatalog.watch=true",
            "--providers.consulCatalog.exposedByDefault=false",
            "--providers.consulCatalog.requireConsistent=true",
        )

        def urls(port: int) -> set[str] | None:
            response = request(port, "/api/rawdata")
            if response.status != 200:
                return None
            return set(response.json["services"].get("web@consulcatalog", {}).get("serverStatus", ()))

        def expect(*instances: Instance) -> None:
            expected = {f"http://{each.address}" for each in instances}
            until(f"Traefik has {expected}", lambda: urls(polling) == expected)
            until(f"the Traefik that watches has {expected}", lambda: urls(watching) == expected)

        self.change(registered(self.a, WELL), registered(self.b), registered(self.c, WELL))
        expect(self.a, self.b, self.c)
        self.change(registered(self.a, WELL, SICK), registered(self.c, WELL, maintenance=""))
        expect(self.b)
        self.change(registered(self.a, WELL), gone(self.b))
        expect(self.a)
        self.change(gone(self.a))
        expect()

    def test_prometheus(self) -> None:
        """Prometheus has all instances with their health, tags and metadata."""
        self.change(registered(self.a, WELL), registered(self.b))
        discovery = {"server": f"{HOST}:{self.port}", "refresh_interval": "200ms"}
        prometheus = PrometheusProcess(self.directory / "p", [{"job_name": "all", "consul_sd_configs": [discovery]}])
        self.addCleanup(prometheus.stop)
        prometheus.start(program("prometheus"))

        def health() -> dict[str, str]:
            return {each["__address__"]: each["__meta_consul_health"] for each in prometheus.discovered()}

        until("Prometheus has both", lambda: health() == {self.a.address: "passing", self.b.address: "passing"})
        labels = prometheus.discovered()[0]
        found = [labels[f"__meta_consul_{each}"] for each in ("service", "tags", "service_metadata_zone", "dc")]
        self.assertEqual(found, ["web", ",traefik.enable=true,", "a", "dc1"])
        db = Instance("db", self.c.address)
        self.change(registered(self.a, SICK), gone(self.b), registered(db, maintenance=""))
        until("Prometheus has the changes", lambda: health() == {self.a.address: "critical", db.address: "maintenance"})

    def test_py_consul_follows_each_change(self) -> None:
        """The blocking queries of py-consul end with each change, also with one during a restart.

        Refusals are exceptions.
        """
        client = self.py_consul(token="ignored")

        def passing(index: str | None = None) -> tuple[str, set[int]]:
            index, entries = client.health.service("web", index=index, wait="1m", passing=True)
            return index, {each["Service"]["Port"] for each in entries}

        def follow(index: str, expected: set[int | None]) -> str:
            while True:
                before = index
                index, ports = passing(index)
                self.assertGreater(int(index), int(before))
                if ports == expected:
                    return index

        index, _ = passing()
        with ThreadPoolExecutor(1) as pool:
            for transaction, expected in (
                (registered(self.a, WELL), {self.a.port}),
                (registered(self.b), {self.a.port, self.b.port}),
                (registered(self.a, SICK), {self.b.port}),
            ):
                following = pool.submit(follow, index, expected)
                self.change(transaction)
                index = following.result()
        self.kill_agent()
        self.change(gone(self.b))
        self.serve()
        restarted_index, ports = passing(index)
        self.assertEqual((restarted_index != index, ports), (True, set()))
        self.assertEqual([each["Output"] for each in client.health.state("critical")[1]], [SICK.output])
        self.assertEqual(client.catalog.services()[1], {"web": ["traefik.enable=true"]})
        self.assertRaises(consul.ConsulException, client.kv.get, "a")
        self.assertRaises(consul.ConsulException, client.agent.service.register, "a")


# The deliberate differences. A field is named by the end of its path; each entry must be needed.
_ANY_VALUE: Final = {
    "CreateIndex": "indexes are those of another store",
    "ModifyIndex": "indexes are those of another store",
    "x-consul-index": "indexes are those of another store",
    "Node.ID": "a node's ID is derived from its host",
    "[].ID": "a node's ID is derived from its host",
    "Type": "a report does not say how a check works; maintenance has its type",
    "serfHealth.Output": "no agent has registered these instances",
    "x-consul-effective-consistency": "always stale, because no answer is confirmed by the leader",
    "x-cache": "always HIT",
}
_ONLY_IN_CONSUL: Final = {
    "consul-network-segment": "nodes have no metadata",
    "vary": "answers are not compressed",
}
_ONLY_HERE: Final = {
    "ExposedPort": "later releases of Consul have it",
    "x-consul-default-acl-policy": "later releases of Consul have it",
    "x-consul-query-backend": "later releases of Consul have it",
    "x-content-type-options": "all answers of serve have it",
    "age": "Consul has it only for a HIT",
}
_OF_THE_TRANSPORT: Final = ("date", "server", "content-length", "transfer-encoding")
_MISSING: Final = object()


class ComparisonTests(CatalogCase):
    def setUp(self) -> None:
        super().setUp()
        self.kill_agent()
        self.serve_node(HOST, HOST)  # Otherwise the agent's own node would be a second one.
        self.consul_port = start_consul(self, node=HOST)
        self.needed: set[str] = set()

    def register(self, instance: Instance, *checks: CheckResult, maintenance: str | None = None) -> None:
        """Register an instance with both."""
        self.change(registered(instance, *checks, maintenance=maintenance))
        service_id = f"{instance.service}:{instance.host}:{instance.port or 0}"
        service = {
            "ID": service_id,
            "Name": instance.service,
            "Address": instance.host,
            "Port": instance.port or 0,
            "Tags": instance.tags,
            "Meta": instance.meta,
            "Weights": {"Passing": instance.weight, "Warning": 1},
            "Checks": [{"Name": each.name, "TTL": "1h"} for each in checks],
        }
        self.tell_consul("service/register", service)
        for number, each in enumerate(checks, 1):
            check_id = f"service:{service_id}" + (f":{number}" if len(checks) > 1 else "")
            result = {"Status": "passing" if each.is_passing else "critical", "Output": each.output}
            self.tell_consul(f"check/update/{check_id}", result)
        if maintenance is not None:
            self.tell_consul(f"service/maintenance/{service_id}?{urlencode({'enable': 'true', 'reason': maintenance})}")

    def tell_consul(self, target: str, body: object = None) -> None:
        response = request(self.consul_port, f"/v1/agent/{target}", "PUT", body)
        self.assertEqual(response.status, 200, response.body)

    def differences(self, target: str) -> list[str]:
        def facts(port: int) -> dict[str, object]:
            response = request(port, f"/v1/{target}")
            fields = {name: value for name, value in response.fields.items() if name not in _OF_THE_TRANSPORT}
            answer = {"status": response.status, "fields": fields, "body": without_consul_itself(response.json)}
            return dict(leaves(answer, ""))

        theirs, ours = facts(self.consul_port), facts(self.port)
        found = []
        for path in sorted(theirs.keys() | ours.keys()):
            their, our = theirs.get(path, _MISSING), ours.get(path, _MISSING)
            if their != our:
                allowed = _ONLY_HERE if their is _MISSING else _ONLY_IN_CONSUL if our is _MISSING else _ANY_VALUE
                excuses = {each for each in allowed if path.endswith(each)}
                self.needed |= excuses
                if not excuses or their == "maintenance":
                    found.append(f"{target} {path}: {their!r} in Consul, {our!r} here")
        return found

    def eventually_empty(self, differences: Callable[[], list[str]]) -> None:
        """Both get their changes a moment later."""
        try:
            until("the answers are equal", lambda: not differences())
        except AssertionError:
            self.assertEqual(differences(), [])

    def test_answers(self) -> None:
        """Bodies, statuses and header fields are equal, apart from the deliberate differences."""
        self.register(Instance("web", f"{HOST}:8081", ["v2", "Blue"], meta={"zone": "a"}, weight=5), WELL)
        self.register(Instance("web", f"{HOST}:8082", ["v2"], meta={"zone": "b"}), WELL, SICK)
        self.register(Instance("web", f"{HOST}:8083", meta={"zone": "b"}), WELL, maintenance="new disk")
        self.register(Instance("db", HOST, meta={"role": "primary"}), WELL)
        selections = ("", "passing", "passing=false", "tag=v2", "tag=V2&tag=blue", "tag=", "tag=v2&passing=1")
        modes = ("stale", "consistent", "dc=dc1", "near=_agent", "token=a", "pretty", "index=1&wait=1m")
        targets = [f"{api}/service/web?{each}" for api in ("health", "catalog") for each in selections + modes]
        targets += [f"{api}/service/{name}" for api in ("health", "catalog") for name in ("db", "WEB", "none")]
        targets += [f"health/state/{each}" for each in ("any", "passing", "warning", "critical", "any?tag=v2")]
        targets += ["catalog/services", "catalog/services?tag=v2"]
        self.eventually_empty(lambda: [each for target in targets for each in self.differences(target)])
        self.assertEqual(self.differences("health/service/web?cached"), [])
        self.assertEqual(self.needed, {*_ANY_VALUE, *_ONLY_IN_CONSUL, *_ONLY_HERE})

        for target in ("web?dc=other", "web?index=x", "web?wait=5", "web?passing=x", "web?stale&consistent",
                       "web?cached&consistent", "web?ns=a", ""):  # fmt: skip
            theirs, ours = (request(port, f"/v1/health/service/{target}") for port in (self.consul_port, self.port))
            self.assertEqual((ours.status, ours.fields["content-type"]), (theirs.status, theirs.fields["content-type"]))

        their_agent, our_agent = (request(port, "/v1/agent/self").json for port in (self.consul_port, self.port))
        self.assertEqual(dict.fromkeys(their_agent, dict), {name: type(each) for name, each in our_agent.items()})
        for name, value in their_agent["Config"].items():
            self.assertIsInstance(our_agent["Config"][name], type(value))
        self.assertEqual(our_agent["Config"]["Datacenter"], their_agent["Config"]["Datacenter"])
