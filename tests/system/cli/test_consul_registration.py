"""Consul's clients register with ``tkv service serve --consul-register``, which answers like a real Consul."""

import json
import re
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import product
from random import Random
from typing import Any, Final
from urllib.parse import quote

import consul
import dns.message
import dns.query
import grpc

from tests.support.servers.launchers import production
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.consul import join_consul, start_consul
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess, free_ports
from tests.support.servers.launchers.serving import (
    HOST,
    TOKEN,
    ConsulCommandCase,
    ServeCase,
    leaves,
    request,
    without_consul_itself,
)
from twistedkv.agent.http.consul.registration.registry import _CATALOG_TIMEOUT_S
from twistedkv.pb.health_pb2 import HealthCheckResponse
from twistedkv.pb.rpc_pb2 import LeaseRevokeRequest

REGISTERING: Final = ("--consul-register", f"--node={HOST}", f"--advertise-address={HOST}")
_NODES: Final = {"n1": HOST, "n2": "127.0.0.2"}

# The deliberate differences; each entry must be needed. A pattern matches a whole line of the form
# "TARGET PATH: CONSUL'S VALUE | THE AGENT'S VALUE", in which "-" stands for a missing field. The line ends with
# "(same status)" if it is about the output of a check whose status the last request has not changed.
_CATALOG: Final = r"(health|catalog)/\S+ \S*"
_DIFFERENCES: Final = {
    rf"{_CATALOG}\.(Create|Modify)Index: \d+ \| \d+": "indexes are those of another store",
    rf"{_CATALOG}\.ID: '[-\w]{{36}}' \| '[-\w]{{36}}'": "a node's ID is derived from its name",
    rf"{_CATALOG}\.consul-network-segment: '' \| -": "nodes have no metadata",
    r".*\.ExposedPort: - \| 0": "later releases of Consul have it",
    rf"{_CATALOG}\.Meta: None \| <class 'dict'>": "no metadata is {}, as in Consul's other answers",
    r"agent/health/\S+ \S*\.(Definition\.\w+: .* \| -|Type: '' .*|ServiceTags: None .*)": "as in agent/checks",
    rf"{_CATALOG}\.Output: .* \(same status\)": "a changed output reaches the catalog late, or with the next status",
    r".*_maintenance\S*\.Notes: 'Maintenance mode .* \| 'Maintenance mode .*": "the default reason is shorter",
    r"PUT check/(\w+/unknown\S*|register): 500 \| 404": "an unknown check or service gets 404",
    r"agent/service/\S+ \.ContentHash: '\w+' \| '\w+'": "the hash is that of another encoding",
    r"agent/(health/)?service.*\.Datacenter: - \| 'dc1'": "later releases of Consul have it",
}

_NAMES: Final = ("web", "go.micro.Server")
_IDS: Final = (*_NAMES, "web-1", "b:2")
_STATUSES: Final = ("passing", "passing", "warning", "critical")
_LISTS: Final = (
    *("catalog/services", "catalog/nodes"),
    *(f"{api}/{name}" for api in ("health/service", "health/checks", "catalog/service") for name in _NAMES),
    *(f"health/service/{name}?passing" for name in _NAMES),
    *(f"{api}/{node}" for api in ("catalog/node", "catalog/node-services", "health/node") for node in _NODES),
    *(f"health/state/{state}" for state in ("any", "passing", "warning", "critical")),
)
_LOCAL_READS: Final = (
    *("agent/services", "agent/checks", "catalog/datacenters"),
    *(f"agent/{api}/{service_id}" for api in ("service", "health/service/id") for service_id in _IDS),
    *(f"agent/health/service/name/{name}" for name in _NAMES),
)
_FILTERS: Final = (
    *(
        "Service.Meta.zone == a",
        "Service.Meta.zone != a",
        'Service.Meta["Zone"] matches `^$`',
        "a in Service.Meta.zone",
    ),
    *("Service.Meta.zone not matches a", "zone in Service.Meta", "Service.Tags is empty", "v2 not in Service.Tags"),
    *("Checks.Status == warning", "Checks.Status != passing", "Blue in Checks.ServiceTags", "eb in Service.ID"),
    "Node.Node == n2 or Service.Port == 8000 and not (Service.Weights.Passing == 5)",
    'Service.TaggedAddresses.grpc.Port != "9000" and Service.EnableTagOverride == false',
)
_WEB: Final = {"Name": "web", "Port": 8000}
_INVALID: Final = (
    *(("service/register", body) for body in (b"", b"{", [], {}, {"ID": "web"}, {"Name": 1})),
    *(
        ("service/register", _WEB | fields)
        for fields in (
            {"Port": "80"},
            {"Tags": "a"},
            {"Address": "0.0.0.0"},
            {"Meta": {"a": 1}},
            {"Meta": {"a b": "c"}},
            {"Weights": {"Passing": -1, "Warning": 1}},
            {"Check": {"TTL": "soon"}},
            {"Check": {"TTL": "1h", "Status": "well"}},
            {"Checks": {"TTL": "1h"}},
            {"Checks": [{"TTL": "1h"}, {"Name": "of no kind"}]},
        )
    ),
    ("check/register", {"TTL": "1h", "ServiceID": "web"}),
    ("check/register", {"Name": "of no kind", "ServiceID": "web"}),
    ("check/update/service:web", {"Status": "well"}),
    ("check/update/service:web", b"{"),
    *((target, None) for target in ("service/maintenance/web", "service/maintenance/web?enable=x", "maintenance")),
)


class RandomRequests:
    """Requests under /v1/agent/ that avoid three deliberate differences, after which the states would not be equal.

    - A service in maintenance keeps its name and address, because a change of them ends the maintenance.
    - Its checks are not replaced either, because that ends the maintenance only in Consul.
    - The name and the tags change only together with all checks, because Consul leaves the old ones in other checks.
    """

    def __init__(self, seed: int) -> None:
        self._random = Random(seed)

    def next(self, services: dict[str, Any], checks: list[str]) -> tuple[str, object]:
        """Return a target and a body, which mostly refer to one of these registered services or checks."""
        choice = self._random.choice
        service_id = choice([*sorted(services) * 4, choice(_IDS)])
        check_id = choice([*[each for each in checks if not each.startswith("_")] * 4, "unknown"])
        switch = choice(("enable=true", "enable=true&reason=new+disk", "enable=false", "enable=0", "enable=false"))
        note = choice(("", "?note=one", "?note=caf%C3%A9+%26+more"))
        check = self._check() | {"Name": "added", "ServiceID": service_id} | self._some(ID=f"{service_id}-x")
        update = {"Status": choice(_STATUSES)} | self._some(Output=choice(("two", "three\nlines")))
        weighted: list[tuple[int, str, object]] = [
            (6 if len(checks) > 2 else 20, *self._registration(services, checks)),
            (1, f"service/deregister/{service_id}", None),
            (2, f"service/maintenance/{service_id}?{switch}", None),
            (1, f"maintenance?{switch}", None),
            (1, "check/register", check),
            (1, f"check/deregister/{check_id}", None),
            (4, f"check/{choice(('pass', 'pass', 'warn', 'fail'))}/{check_id}{note}", None),
            (2, f"check/update/{check_id}", update),
        ]
        ((_, target, body),) = self._random.choices(weighted, [each[0] for each in weighted])
        if isinstance(body, dict):
            spell = choice((str, str, str.lower, str.upper))
            body = {spell(name): value for name, value in body.items()}
        return target, body

    def _some(self, **fields: object) -> dict[str, object]:
        """Leave some of the fields out, and set some to null."""
        kept = {name: value for name, value in fields.items() if self._random.random() < 0.6}
        return {name: value if self._random.random() < 0.85 else None for name, value in kept.items()}

    def _check(self, **fields: object) -> dict[str, object]:
        choice = self._random.choice
        return {choice(("TTL", "ttl")): "1h"} | self._some(Status=choice(_STATUSES), Notes="see the wiki", **fields)

    def _registration(self, services: dict[str, Any], check_ids: list[str]) -> tuple[str, object]:
        choice = self._random.choice
        service_id, query = choice(_IDS), choice(("", "?replace-existing-checks=true"))
        checks = [self._check(Name=f"check {n}", CheckID=f"{service_id}-{choice('ab')}{n}") for n in range(3)]
        service: dict[str, object] = {"Name": choice(_NAMES), "ID": service_id}
        if service_id in _NAMES:
            service = {"Name": service_id} | self._some(ID=service_id)
        service["Port"] = choice((0, 8000, 8000, 8001))
        service |= self._some(
            Address=choice((HOST, HOST, "")),
            Tags=choice(([], ["v2"], ["v2", "Blue", "traefik.enable=true"])),
            Meta=choice(({}, {"zone": "a"}, {"Zone": "", "about": "first\nsecond\u00a0"})),
            Weights={"Passing": choice((1, 5)), "Warning": choice((0, 1, 2))},
            EnableTagOverride=False,
            TaggedAddresses={"grpc": {"Address": f"grpc://{HOST}:9000", "Port": 9000}},
        )
        service |= self._some(Check=choice(({}, checks[0], checks[0])), Checks=checks[choice((1, 2, 3)) :])
        before, is_disabled = services.get(service_id), f"_service_maintenance:{service_id}" in check_ids
        query = "" if is_disabled else query
        if before and (is_disabled or not query):
            service |= {"Name": before["Service"], "Tags": before["Tags"]}
        if before and is_disabled:
            service |= {"Port": before["Port"], "Address": before["Address"]}
        return f"service/register{query}", service


def by_identity(value: Any) -> Any:
    """Name the elements of lists by their nodes and IDs, because any order is valid, and leave out Consul itself."""
    if isinstance(value, dict):
        return {name: by_identity(each) for name, each in value.items() if name != "consul"}
    if not (isinstance(value, list) and all(isinstance(each, dict) for each in value)):
        return value

    def name(fields: dict[str, Any]) -> str:
        parts = (fields.get(key) for key in ("Node", "CheckID", "ServiceID", "Service"))
        is_service = isinstance(fields.get("Service"), str)
        return fields["ID"] if is_service else ":".join(name(p) if isinstance(p, dict) else p for p in parts if p)

    named = {name(each): each for each in value}
    assert len(named) == len(value), value
    return None if list(named) == ["consul"] else by_identity(named)  # A node without services has null.


def read(port: int, targets: Sequence[str]) -> dict[str, object]:
    """All values in the answers, by target and path."""
    facts: dict[str, object] = {}
    for target in targets:
        response = request(port, f"/v1/{target}")
        facts[f"{target} status"] = response.status
        body = response.json if response.status in (200, 429, 503) else None
        body = without_consul_itself(body) if target == "catalog/services" else by_identity(body)
        facts |= leaves(body, f"{target} ")
    return facts


def indexes(port: int) -> dict[str, str]:
    return {target: request(port, f"/v1/{target}").fields["x-consul-index"] for target in _LISTS}


def without_outputs(facts: dict[str, object]) -> dict[str, object]:
    return {path: value for path, value in facts.items() if not path.endswith((".Output", "Index"))}


class ComparisonTests(ServeCase):
    """Two agents of each kind get the same requests."""

    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.ours = {node: self.serve_node(node, address) for node, address in _NODES.items()}
        self.theirs = {"n1": start_consul(self, "n1"), "n2": join_consul(self, "n2", _NODES["n2"])}
        self.needed: set[str] = set()
        self.history: list[str] = []
        self.before: dict[str, object] = {}  # what the agent has answered before the last request
        self.their_lists: dict[str, object] = {}
        # Consul's agents add their addresses in the background, which would count as an effect of the first request.
        until("Consul's nodes are complete", self.are_nodes_complete)
        self.their_indexes = indexes(self.theirs["n1"])
        self.pool = self.enterContext(ThreadPoolExecutor(len(_LISTS)))

    def are_nodes_complete(self) -> bool:
        nodes = request(self.theirs["n1"], "/v1/catalog/nodes").json
        return {node["Node"] for node in nodes if node["TaggedAddresses"]} == set(_NODES)

    def differences(self, theirs: dict[str, object], ours: dict[str, object]) -> Iterator[str]:
        for path in sorted(theirs.keys() | ours.keys()):
            their, our = (repr(facts[path]) if path in facts else "-" for facts in (theirs, ours))
            if their != our:
                line = f"{path}: {their} | {our}"
                status = path.removesuffix("Output") + "Status"
                if status in ours and self.before.get(status, ours[status]) == ours[status]:
                    line += " (same status)"
                excuses = {pattern for pattern in _DIFFERENCES if re.fullmatch(pattern, line)}
                self.needed |= excuses
                if not excuses:
                    yield line

    def is_consul_in_sync(self, node: str) -> bool:
        """Whether the outputs of an agent's checks have reached the catalog, so that its indexes no longer change."""
        local = request(self.theirs[node], "/v1/agent/checks").json.values()
        listed = request(self.theirs["n1"], f"/v1/health/node/{node}").json
        outputs = [{(each["CheckID"], each["Output"]) for each in checks} for checks in (local, listed)]
        return outputs[0] <= outputs[1]

    def send(self, target: str, body: object = None, node: str = "n1") -> None:
        """Send a request to both, and compare its status, all that can be read afterwards, and the indexes."""
        put, port, targets = f"PUT {target}", self.ours[node], _LISTS + _LOCAL_READS
        self.history.append(f"{node} {put} {body!r}")
        (other_port,) = set(self.ours.values()) - {port}
        their_before, our_before = self.their_indexes, indexes(port)
        their = request(self.theirs[node], f"/v1/agent/{target}", "PUT", body)
        sent_s = time.monotonic()
        our = request(port, f"/v1/agent/{target}", "PUT", body)
        # On a busy machine, the agent stops waiting for its catalog. Otherwise its first answers count.
        at_once = read(port, targets) if time.monotonic() - sent_s < _CATALOG_TIMEOUT_S else None
        theirs: dict[str, object] = {}

        def differences() -> list[str]:
            nonlocal theirs
            theirs, ours = read(self.theirs[node], targets), at_once or read(port, targets)
            return list(self.differences(theirs | {put: their.status}, ours | {put: our.status}))

        try:  # Consul is read again, because it also synchronizes its catalog in the background.
            patience_s = 10 if at_once else HANG_S
            until("the answers are equal", lambda: self.is_consul_in_sync(node) and not differences(), patience_s)
        except AssertionError:
            self.fail("\n".join([*self.history, f"{their.body!r} | {our.body!r}", *differences()]))
        self.before = at_once or read(port, targets)

        self.their_indexes = indexes(self.theirs["n1"])
        lists = without_outputs({path: value for path, value in theirs.items() if path.split()[0] in _LISTS})
        if lists != self.their_lists:
            changed = {each: our_before[each] for each in _LISTS if self.their_indexes[each] != their_before[each]}
            self.expect_new_indexes(other_port, changed)
        self.their_lists = lists

    def expect_new_indexes(self, port: int, before: dict[str, str]) -> None:
        """At the agent that did not get the request, these lists have higher indexes than the other gave before."""

        def is_stuck(target: str) -> bool:
            separator = "&" if "?" in target else "?"
            response = request(port, f"/v1/{target}{separator}index={before[target]}&wait=10s")
            return int(response.fields["x-consul-index"]) <= int(before[target])

        stuck = [target for target, result in zip(before, self.pool.map(is_stuck, before), strict=True) if result]
        self.assertEqual(stuck, [], "\n".join(self.history))

    def expect_waiting(self) -> None:
        """A client that alternates between the agents comes to wait at both, with one index."""

        def waits(ports: dict[str, int], target: str) -> bool:
            index, unchanged = "0", 0
            for node in (*_NODES,) * 4:
                sent_s, separator = time.monotonic(), "&" if "?" in target else "?"
                response = request(ports[node], f"/v1/{target}{separator}index={index}&wait=100ms")
                before, index = index, response.fields["x-consul-index"]
                unchanged = unchanged + 1 if index == before and time.monotonic() - sent_s >= 0.1 else 0
                if unchanged == len(ports):
                    return True
            return False

        theirs, ours = (list(self.pool.map(partial(waits, ports), _LISTS)) for ports in (self.theirs, self.ours))
        spinning = [target for target, their, our in zip(_LISTS, theirs, ours, strict=True) if their and not our]
        self.assertEqual(spinning, [], "\n".join(self.history))

    def compare_filters(self) -> None:
        for name, expression in product(_NAMES, _FILTERS):
            target = f"/v1/health/service/{name}?filter={quote(expression)}"
            theirs, ours = (by_identity(request(ports["n1"], target).json).keys() for ports in (self.theirs, self.ours))
            self.assertEqual(ours, theirs, expression)

    def play(self, seed: int) -> None:
        self.history = [f"seed {seed}"]
        requests, random = RandomRequests(seed), Random(seed)
        for step in range(40):
            node = random.choice(list(_NODES))
            services, checks = (request(self.theirs[node], f"/v1/agent/{each}").json for each in ("services", "checks"))
            self.send(*requests.next(services, sorted(checks)), node)
            if step % 10 == 9:
                self.expect_waiting()
            if step % 20 == 19:
                self.compare_filters()
        for node in _NODES:
            self.send("maintenance?enable=false", node=node)
            for service_id in request(self.theirs[node], "/v1/agent/services").json:
                self.send(f"service/deregister/{service_id}", node=node)

    def test_answers(self) -> None:
        """After each random or invalid request, the answers are equal at once, apart from the listed differences.

        Whenever one of Consul's indexes changes, so does the agent's, unless only the output of a check has changed.
        """
        for seed in range(4):
            self.play(seed)
        self.history = []
        self.send("service/register", _WEB | {"Tags": ["kept"], "Check": {"TTL": "1h", "Status": "passing"}})
        for target, body in _INVALID:
            self.send(target, body)
        self.send("service/register", _WEB | {"Check": {"HTTP": f"http://{HOST}:{self.port}/"}})  # without an interval
        self.assertEqual(self.needed, set(_DIFFERENCES))


_DB_FILE: Final = """
service {
  name = "db"
  id = "db-1"
  port = 5432
  check {
    id = "db-alive"
    name = "alive"
    ttl = "1h"
  }
}
"""


class CommandLineTests(ConsulCommandCase):
    def watch(self, options: str) -> Any:
        return json.loads(self.consul(f"watch {options}"))

    def passing(self, name: str) -> list[str]:
        return [each["Service"]["ID"] for each in self.watch(f"-type=service -service={name} -passingonly=true")]

    def use_all_commands(self) -> None:
        self.consul(f"services register -name=web -id=web-1 -address={HOST} -port=8080 -tag=v2 -meta=zone=a")
        (entry,) = self.watch("-type=service -service=web -tag=v2")
        self.assertEqual([entry["Service"][each] for each in ("ID", "Port", "Meta")], ["web-1", 8080, {"zone": "a"}])
        self.assertRegex(self.tkv("service", "list"), f"web +{HOST}:8080 .*passing")

        self.path("db.hcl").write_text(_DB_FILE)
        self.consul("services register db.hcl")
        (check,) = self.watch("-type=checks -service=db")
        self.assertEqual([check[each] for each in ("Name", "ServiceID", "Status")], ["alive", "db-1", "critical"])
        self.assertEqual(self.watch("-type=checks -state=critical"), [check])

        for selection in ("-service=web-1", ""):  # the service, then the node
            self.consul(f"maint -enable -reason=new-disk {selection}")
            self.assertIn("new-disk", self.consul("maint"))
            self.assertEqual(self.passing("web"), [])
            self.consul(f"maint -disable {selection}")
            self.assertEqual((self.consul("maint"), self.passing("web")), ("", ["web-1"]))
        self.assertIn("404", self.consul("maint -enable -service=unknown", status=1))

        self.consul("services deregister -id=web-1")
        self.consul("services deregister db.hcl")
        self.assertEqual(self.watch("-type=service -service=web") + self.watch("-type=checks -service=db"), [])

    def test_consul_command_manages_services(self) -> None:
        """Consul's command line registers, watches, disables and deregisters services."""
        self.serve(*REGISTERING)
        self.use_all_commands()

    def test_token_and_tls(self) -> None:
        """The same works over TLS with the token, and nothing is registered without the token."""
        self.serve_securely(*REGISTERING)
        for token in ("", "wrong"):
            self.assertIn("403", self.consul("services register -name=web -port=1", status=1, CONSUL_HTTP_TOKEN=token))
        self.assertEqual(self.watch("-type=service -service=web"), [])
        self.variables["CONSUL_HTTP_TOKEN"] = TOKEN
        self.use_all_commands()


class PyConsulTests(ServeCase):
    def setUp(self) -> None:
        super().setUp()
        (self.dns_port,) = free_ports(1)
        self.agent = self.py_consul().agent
        self.is_healthy = True  # what the HTTP and gRPC servers answer
        self.http_status = 200
        self.path("template").write_text('{% for each in service("web") %}{{ each.port }} {% endfor %}')

    def serve(self, *options: str) -> None:
        super().serve(*REGISTERING, f"--dns={HOST}:{self.dns_port}", *options)

    def http_server(self) -> int:
        case = self

        class Health(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response_only(
                    case.http_status if case.is_healthy and self.headers["X-Probe"] == "yes" else 503
                )
                self.end_headers()

        server = self.enterContext(ThreadingHTTPServer((HOST, 0), Health))
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        self.addCleanup(server.shutdown)
        return server.server_port

    def grpc_server(self) -> int:
        def check(message: bytes, context: Any) -> bytes:
            return HealthCheckResponse(status="SERVING" if self.is_healthy else "NOT_SERVING").SerializeToString()

        methods = {"Check": grpc.unary_unary_rpc_method_handler(check)}
        handler = grpc.method_handlers_generic_handler("grpc.health.v1.Health", methods)
        server = grpc.server(ThreadPoolExecutor(1), [handler])
        port: int = server.add_insecure_port(f"{HOST}:0")
        server.start()
        self.addCleanup(lambda: server.stop(None).wait(HANG_S))
        return port

    def ports_in_dns(self) -> set[int]:
        query = dns.message.make_query("web.service.internal", "SRV")
        answer = dns.query.tcp(query, HOST, HANG_S, self.dns_port).answer
        return {record.port for records in answer for record in records}

    def leases(self) -> list[int]:
        return [int(each, 16) for each in self.tkv("lease", "list").splitlines()[1:]]

    def expect(self, *ports: int) -> None:
        """Wait until DNS has these instances of web. Then ``service list`` and ``render`` must have them, too."""
        until(f"DNS has {ports}", lambda: self.ports_in_dns() == set(ports))
        listed = re.findall(rf"{HOST}:(\d+) .*passing", self.tkv("service", "list"))
        for found in (listed, self.tkv("render", "template", "-").split()):
            self.assertEqual(sorted(map(int, found)), sorted(ports))

    def test_checks(self) -> None:
        """Instances follow their checks of each kind, also after ``kill -9`` of the agent."""
        (self.server,) = self.start(TwistedkvProcess)
        self.serve()
        http, health, (tcp, ttl) = self.http_server(), self.grpc_server(), free_ports(2)
        listener = self.enterContext(socket.create_server((HOST, tcp), backlog=4096))
        checks = {
            http: consul.Check.http(f"http://{HOST}:{http}/up", "200ms", "1m", header={"X-Probe": ["yes"]}),
            health: {"GRPC": f"{HOST}:{health}", "Interval": "200ms", "Timeout": "1m"},
            tcp: consul.Check.tcp(HOST, tcp, "200ms", "1m"),
            ttl: consul.Check.ttl("1h"),
        }
        for port, check in checks.items():
            self.assertTrue(self.agent.service.register("web", f"web-{port}", port=port, check=check))
        self.expect(http, health, tcp)
        self.assertTrue(self.agent.check.ttl_pass(f"service:web-{ttl}"))
        self.expect(*checks)

        registered = self.agent.services()
        # The lease is kept alive, so that the restart counts as a quick one on any machine.
        lease = json.loads(self.tkv("get", "services/", "--prefix", "-w", "json"))["kvs"][0]["lease"]
        command = [sys.executable, "-m", "twistedkv.cli", "lease", "keep-alive", f"{lease:x}"]
        keeping = self.enterContext(subprocess.Popen(command, env=self.environment(), stdout=subprocess.PIPE))
        self.addCleanup(keeping.kill)
        self.assertTrue(keeping.stdout and keeping.stdout.readline())
        self.kill_agent()
        self.is_healthy = False
        self.serve()
        self.assertEqual(self.agent.services(), registered)
        self.expect(tcp, ttl)

        listener.close()
        self.assertTrue(self.agent.check.ttl_fail(f"service:web-{ttl}"))
        self.expect()
        self.is_healthy = True
        self.expect(http, health)

        self.assertTrue(self.agent.service.deregister(f"web-{http}"))
        self.kill_agent()
        keeping.kill()
        for lease in self.leases():  # as after a long time without the agent
            self.client(self.server).call(LeaseRevokeRequest(ID=lease))
        self.assertEqual(self.tkv("render", "template", "-").split(), [])
        self.serve()
        self.expect(health)
        self.assertEqual(self.agent.services().keys(), registered.keys() - {f"web-{http}"})

    def test_status_429_is_a_warning(self) -> None:
        """The instance is not passing, but stays in DNS."""
        (self.server,) = self.start(TwistedkvProcess)
        self.serve()
        port, health, self.http_status = self.http_server(), self.py_consul().health, 429
        check = consul.Check.http(f"http://{HOST}:{port}/", "200ms", "1m", header={"X-Probe": ["yes"]})
        self.agent.service.register("web", port=port, check=check)
        until("there is a warning", lambda: health.state("warning")[1])
        self.assertEqual((self.ports_in_dns(), health.service("web", passing=True)[1]), ({port}, []))
        self.is_healthy = False
        self.expect()
        self.assertEqual([each["ServiceID"] for each in health.state("critical")[1]], ["web"])

    def test_expired_ttl(self) -> None:
        """An instance leaves when its heartbeats stop."""
        (self.server,) = self.start(TwistedkvProcess)
        self.serve()
        self.agent.service.register("web", port=80, check=consul.Check.ttl("1s"))
        until("it passes", lambda: self.agent.check.ttl_pass("service:web") and self.ports_in_dns() == {80})
        self.expect()
        self.assertEqual(self.agent.checks()["service:web"]["Status"], "critical")

    def test_permissions(self) -> None:
        """Three grants suffice. A service that the agent's user may not write gets 403, and leaves nothing behind."""
        self.leave_out(production.AUTHENTICATION)
        (self.server,) = self.start(TwistedkvProcess, options=["--bcrypt-cost=4"], plaintext=True)
        for line in (
            *("user add root:r", "user grant-role root root"),
            *("role add agent", "user add agent:a", "user grant-role agent agent"),
            *(f"role grant-permission agent readwrite {each}/ --prefix" for each in ("services", "service-status")),
            f"role grant-permission agent readwrite consul/agents/{HOST}/ --prefix",
            "auth enable",
        ):
            self.tkv(*line.split())
        self.serve("--user=agent:a")
        self.assertTrue(self.agent.service.register("web", port=80, check=consul.Check.ttl("1h")))
        self.assertTrue(self.agent.check.ttl_pass("service:web"))
        for is_disabled in (True, False):
            self.assertTrue(self.agent.service.maintenance("web", is_disabled))
            self.assertEqual(self.ports_in_dns(), set() if is_disabled else {80})

        for prefix in ("services/", "service-status/"):
            self.tkv("--user=root:r", "role", "grant-permission", "agent", "readwrite", f"{prefix}web/", "--prefix")
            self.tkv("--user=root:r", "role", "grant-permission", "agent", "read", prefix, "--prefix")
        self.assertRaises(consul.ACLPermissionDenied, self.agent.service.register, "billing", port=81)
        self.assertEqual((list(self.agent.services()), self.ports_in_dns()), (["web"], {80}))
        self.assertTrue(self.agent.service.deregister("web"))
        self.assertEqual(self.tkv("--user=root:r", "get", "", "--prefix", "--keys-only").split(), [])
