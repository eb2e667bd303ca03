"""What ``tkv service serve`` answers below ``/v1/``. tests/system/cli/test_consul.py compares that with Consul."""

from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from tests.support.discovery.memoryagent import NODE, AgentCase
from tests.support.discovery.statuses import gone, registered
from tests.support.selection import slow
from twistedkv.agent.http.consul.catalog.indexes import CATCH_UP_S
from twistedkv.agent.http.consul.catalog.lists import ListCache, ListFilter, ListKey, ListKind
from twistedkv.agent.nodes import Node
from twistedkv.client.discovery import catalog as catalog_module
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import CheckResult, HealthReport, report_key
from twistedkv.client.kv.txn import Key
from twistedkv.pb.methods import TXN
from twistedkv.pb.rpc_pb2 import TxnRequest
from twistedkv.scheduling.slices import at_once

A = Instance("web", "10.0.0.1:80", ["v2", "Blue"], meta={"zone": "a"})
B = Instance("web", "10.0.0.2:80", ["v2"], weight=5)
DB = Instance("db", "10.0.0.1:5432")
WELL = CheckResult("http", True, "200")
SICK = CheckResult("disk", False, "full")
WEB = "health/service/web"
LISTS = ("catalog/services", "catalog/service/web", WEB, "health/state/any", "health/state/critical")


class ConsulCase(AgentCase):
    def setUp(self) -> None:
        super().setUp()
        self.change(registered(A, WELL), registered(B))

    def hosts(self, target: str) -> list[str]:
        return [each["Service"]["Address"] for each in self.get(target).json]

    def checks(self, host: str) -> list[tuple[str, str]]:
        """Those of the instance of web on a host, without the node's."""
        (entry,) = (each for each in self.get(WEB).json if each["Node"]["Node"] == host)
        return [(each["Status"], each["Output"] or each["Notes"]) for each in entry["Checks"] if each["ServiceID"]]


class ListTests(ConsulCase):
    def test_identities(self) -> None:
        """Each host is one node, and IDs are unique and the same in another process, for all kinds of addresses."""
        others = ("10.0.0.1", "10.0.0.1:1", "[fd00::1]:80", "fd00::1:80", "c.example:80")
        self.change(*(registered(Instance("web", each), WELL, SICK) for each in others), registered(DB))
        entries = self.get("catalog/service/web").json + self.get("catalog/service/db").json
        self.assertEqual(len({each["ServiceID"] for each in entries}), 8)
        self.assertEqual(len({each["ID"] for each in entries}), 5)
        self.assertIn(("10.0.0.1", 0), [(each["ServiceAddress"], each["ServicePort"]) for each in entries])
        checks = [(each["Node"], each["CheckID"]) for each in self.get("health/state/any").json]
        self.assertEqual((len(checks), len(set(checks))), (1 + 5 + 3 + 10,) * 2)
        self.serve(self.catalog)
        again = self.get("catalog/service/db").json[0]
        self.assertEqual((again["ID"], again["ServiceID"]), (entries[-1]["ID"], entries[-1]["ServiceID"]))

    def test_comma_and_underscore(self) -> None:
        """A tag with a comma stays one tag."""
        self.change(registered(Instance("my_shop", "10.0.0.3:80", ["a,b"])))
        self.assertEqual(self.get("catalog/services").json["my_shop"], ["a,b"])
        self.assertEqual([self.hosts(f"health/service/my_shop?tag={tag}") for tag in ("a,b", "a")], [["10.0.0.3"], []])

    def test_states(self) -> None:
        """Sick and disabled instances are critical. Those that leave, or have only a maintenance, are not there."""
        self.change(registered(A, WELL, SICK), registered(B, WELL, maintenance="new disk"))
        self.assertEqual(self.checks(A.host), [("passing", "200"), ("critical", "full")])
        self.assertEqual(self.checks(B.host), [("critical", "new disk"), ("passing", "200")])
        self.assertEqual(self.hosts(f"{WEB}?passing"), [])
        self.change(registered(A, WELL, is_leaving=True), gone(B))
        own = self.get(f"health/node/{NODE.name}").json
        self.assertEqual([self.get(each).json for each in LISTS], [{}, [], [], own, []])

    def test_checks_agree_with_the_state(self) -> None:
        """Each instance has a check, and a report that lags behind services/ does not decide its health."""
        self.assertEqual([status for status, _ in self.checks(B.host)], ["passing"])
        self.put(report_key(B).decode(), HealthReport(B, (SICK,)).encoded())
        self.delete(A.key.decode())
        self.change()
        self.assertEqual([status for status, _ in self.checks(A.host) + self.checks(B.host)], ["critical", "passing"])

    def test_output_that_is_not_unicode_breaks_no_list(self) -> None:
        """An instance whose check output is not valid Unicode cannot make the lists fail."""
        self.change(registered(A, CheckResult("\ud800", False, "a\udcffb"), maintenance="\ud800"))
        self.assertEqual(self.checks(A.host), [("critical", "?"), ("critical", "a?b")])

    def test_near(self) -> None:
        """The instances on the node come first."""
        self.change(registered(Instance("web", "127.0.0.1:80")))
        self.assertEqual(self.hosts(f"{WEB}?near=10.0.0.2"), ["10.0.0.2", "10.0.0.1", "127.0.0.1"])
        self.assertEqual(self.hosts(f"{WEB}?near=unknown"), self.hosts(WEB))
        self.change(gone(A), gone(B), registered(Instance("web", "1.example:80")))
        self.assertEqual(self.hosts(f"{WEB}?near=_agent"), ["127.0.0.1", "1.example"])

    def test_harmless_parameters(self) -> None:
        """What clients send by default, and values that select nothing, leave the answer as it is."""
        for text in ("stale=&wait=60000ms&index=0", "dc=DC1&token=", "token=secret", "passing=false", "cached=",
                     "consistent=", "filter=&ns=default&partition=default&peer=", "pretty", "unknown=1"):  # fmt: skip
            self.assertEqual(self.get(f"{WEB}?{text}", field="X-Consul-Token: a").json, self.get(WEB).json, text)
        self.assertIn(b"\n ", self.get(f"{WEB}?pretty").body)

    def test_refused_parameters(self) -> None:
        """A parameter that cannot be honoured is named."""
        for text in ("node-meta=a:b", "ns=a", "partition=a", "peer=a", "sameness-group=a", "connect=true", "index=-2",
                     "wait=5", "passing=yes", "max_stale=x", "stale&consistent", "filter=a"):  # fmt: skip
            response = self.get(f"{WEB}?{text}")
            self.assertEqual(response.status, 400, text)
            self.assertIn(text.replace("&", "=").partition("=")[0].encode(), response.body)

    def test_other_requests(self) -> None:
        """None gets a 404, which means "no such key"."""
        for target in ("kv/a?recurse", "catalog/register", "health/connect/web", "status", "", "%ff"):
            self.assertEqual([self.get(target, method=each).status for each in ("GET", "PUT")], [501, 501], target)
        self.assertEqual([self.get(each, method="PUT").status for each in (WEB, "agent/self")], [405, 405])
        self.assertEqual([self.get(each).status for each in ("health/service/", "health/state/sick")], [400, 400])

    def test_writes_to_the_catalog_name_the_alternative(self) -> None:
        for route in ("register", "deregister"):
            self.assertIn(f"/v1/agent/service/{route}".encode(), self.get(f"catalog/{route}", method="PUT").body)

    def test_version_suffices_for_nomad(self) -> None:
        version = self.get("agent/self").json["Config"]["Version"]
        self.assertGreaterEqual(tuple(map(int, version.split("."))), (1, 8, 0))

    def test_status(self) -> None:
        """The address at which it was asked is the leader and the only peer. Without a cluster, there is no leader."""
        own = StringTransport().getHost()
        address = f"{own.host}:{own.port}"
        self.assertEqual([self.get(f"status/{each}").json for each in ("leader", "peers")], [address, [address]])
        self.assertEqual(self.get("status/leader?dc=other").status, 500)
        self.assertEqual(self.get("status/leader", method="PUT").status, 405)
        self.serve(Catalog(self.channel()))
        self.assertEqual([self.get(f"status/{each}").json for each in ("leader", "peers")], ["", [address]])

    def test_datacenter(self) -> None:
        """Only its own one is answered."""
        self.serve(self.catalog, "Paris")
        self.assertEqual(self.get("agent/self").json["Config"]["Datacenter"], "paris")
        self.assertEqual(self.get(f"{WEB}?dc=paris").json[0]["Node"]["Datacenter"], "paris")
        self.assertEqual(self.get(f"{WEB}?dc=dc1").status, 500)

    def test_before_the_first_read(self) -> None:
        """No list is empty for that reason."""
        self.serve(Catalog(self.channel()))
        self.assertEqual({self.get(f"{each}?stale").status for each in LISTS}, {503})

    def test_outage(self) -> None:
        """The last state is served with its age, except to clients that have asked for a fresh one."""
        waiting = self.send(f"{WEB}?consistent&wait=50s&index={self.get(WEB).index}")
        self.cluster.stop(1)
        self.cluster.advance(60)
        self.assertEqual(self.received(waiting).status, 500)
        for text, field, status in (
            ("", "", 200),
            ("stale", "", 200),
            ("consistent", "", 500),
            ("stale&max_stale=10s", "", 500),
            ("stale&max_stale=2m", "", 200),
            ("cached", "", 200),
            ("cached", "max-age=10", 500),
            ("cached", "max-age=10, stale-if-error=120", 200),
        ):
            self.assertEqual(self.get(f"{WEB}?{text}", field=f"Cache-Control: {field}").status, status, (text, field))
        response = self.get(f"{WEB}?cached")
        self.assertEqual((len(response.json), response.fields["x-consul-knownleader"]), (2, "false"))
        self.assertApproximates(int(response.fields["x-consul-lastcontact"]), 60_000, 2000)
        self.assertApproximates(int(response.fields["age"]), 60, 2)

    def test_age_counts_from_the_start_of_the_outage(self) -> None:
        """The age of a stale response counts from the start of the outage, not from the last request."""
        self.cluster.advance(40)
        self.cluster.stop(1)
        self.cluster.advance(5)
        response = self.get(f"{WEB}?stale&max_stale=10s")
        self.assertEqual(response.status, 200)
        self.assertIn(int(response.fields["x-consul-lastcontact"]), range(5000, 6500))

    def test_encoded_once(self) -> None:
        """Clients share a body, and a change encodes only its own instance again."""
        lists, web, selection = (
            ListCache(self.catalog, "dc1", NODE),
            ListKey(ListKind.HEALTH, "web"),
            ListFilter(only_passing=True),
        )
        before = lists.get(web)
        self.change(registered(DB))
        self.assertIs(at_once(lists.get(web).body(selection)), at_once(before.body(selection)))
        self.change(registered(A, SICK))
        self.assertEqual([a is b for a, b in zip(lists.get(web).elements, before.elements, strict=True)], [False, True])


class BlockingTests(ConsulCase):
    def woken_by(self, *transactions: TxnRequest) -> list[str]:
        """The lists whose blocking queries end. Their indexes must grow, and the others must stay."""
        before = {each: self.get(each).index for each in LISTS}
        waiting = {each: self.send(f"{each}?index={before[each]}") for each in LISTS}
        self.change(*transactions)
        woken = [each for each in LISTS if waiting[each].value()]
        for each in LISTS:
            self.assertGreater(before[each], 0)
            if each in woken:
                self.assertGreater(self.received(waiting[each]).index, before[each], each)
            else:
                self.assertEqual(self.get(each).index, before[each], each)
        return woken

    def test_changes_that_count(self) -> None:
        """As in Consul, each instance counts for the list of services, and any change for the lists of checks.

        The lists of a service ignore other services, also while it has no instances.
        """
        services, catalog, health, *checks = LISTS
        self.assertEqual(self.woken_by(registered(DB)), [services, *checks])
        self.assertEqual(self.woken_by(registered(A, SICK)), [catalog, health, *checks])
        self.assertEqual(self.woken_by(registered(A, SICK)), [])
        self.assertEqual(self.woken_by(gone(B)), list(LISTS))
        self.assertEqual(self.woken_by(gone(A)), list(LISTS))
        self.assertEqual(self.woken_by(registered(DB, SICK)), checks)
        self.assertEqual(self.woken_by(registered(A)), list(LISTS))
        self.cluster.advance(330)

    def test_forgotten_services(self) -> None:
        """The index of a service does not go back when its end is no longer remembered."""
        self.patch(catalog_module, "MAX_EMPTY_SERVICES", 1)
        indexes = []
        for transaction in (registered(DB), gone(A), gone(B), gone(DB)):
            self.change(transaction)
            self.get("catalog/services")
            indexes.append(self.get(WEB).index)
        self.assertEqual(indexes, sorted(indexes))

    def test_gone_before_a_restart(self) -> None:
        """The index of a service does not go back when a new process has never seen the service."""
        index = self.get(WEB).index
        self.change(registered(DB), gone(A), gone(B))
        catalog = Catalog(self.channel())
        self.run_now(catalog.__aenter__())
        self.serve(catalog)
        self.assertGreater(self.get(f"{WEB}?index={index}").index, index)
        self.run_now(catalog.__aexit__(None, None, None))

    @slow
    def test_wait(self) -> None:
        """The default is five minutes and the maximum ten. Up to a sixteenth is added by chance."""
        index = self.get(WEB).index
        for text, wait_s in (("&wait=16s", 16), ("", 300), ("&wait=0s", 300), ("&wait=1h", 600)):
            clients = [self.send(f"{WEB}?index={index}{text}") for _ in range(40)]
            counts = []
            for step_s in (wait_s - 0.01, wait_s / 32, wait_s / 32 + 0.02):
                self.cluster.advance(step_s)
                counts.append(sum(bool(each.value()) for each in clients))
            self.assertTrue(0 == counts[0] < counts[1] < counts[2] == 40, (text, counts))
            self.assertEqual(self.received(clients[0]).index, index)

    def test_foreign_index_is_answered_at_once(self) -> None:
        """That is an older one, or one of another cluster."""
        index = self.get(WEB).index
        for other in (1, 1 << 20, index + 3_000_000, 2**64 - 1):
            self.assertEqual(self.get(f"{WEB}?index={other}").index, index)

    def test_another_list_at_the_same_revision(self) -> None:
        """After a restore, a revision can stand for another list."""
        index, latest_index = self.get(WEB).index, self.catalog.latest_index
        self.change(gone(B))
        self.patch(Catalog, "latest_index", latest_index)
        self.serve(self.catalog)
        waiting = self.send(f"{WEB}?index={index}")
        self.cluster.advance(1.1 + CATCH_UP_S)
        self.assertEqual(len(self.received(waiting).json), 1)
        self.assertGreater(self.received(waiting).index, index)

    def test_agent_that_is_cut_off_waits_and_keeps_its_index(self) -> None:
        """The client comes from an agent that has seen a change, or a restore."""
        index = self.get(WEB).index
        self.cluster.stop(1)
        waiting = [self.send(f"{WEB}?index={index + lead}&wait=5s") for lead in (1001, 10**12 + 1)]
        self.cluster.advance(4.9)
        self.assertEqual([each.value() for each in waiting], [b"", b""])
        self.cluster.advance(1.5)
        self.assertEqual([self.received(each).index for each in waiting], [index, index])

    def test_clients_share_a_watch(self) -> None:
        """A shared watch serves the clients that stay, and ends when the last client has left."""
        watches = []
        when_changed = self.catalog.when_changed
        self.patch(self.catalog, "when_changed", lambda name: watches.append(when_changed(name)) or watches[-1])
        target = f"{WEB}?index={self.get(WEB).index}"
        staying, leaving = self.send(target), self.send(target)
        self.connection.connectionLost(Failure(ConnectionDone()))
        self.change(gone(A))
        self.assertEqual((len(self.received(staying).json), leaving.value(), len(watches)), (1, b"", 1))
        self.send(f"{WEB}?index={self.get(WEB).index}")
        self.connection.connectionLost(Failure(ConnectionDone()))
        self.assertEqual([each.called for each in watches], [True, True])


class TwoAgentTests(ConsulCase):
    """A client alternates between two agents. The second has started later, and each lists its own node."""

    lists = (*LISTS, "catalog/nodes", f"catalog/node/{A.host}", "health/checks/web", "health/service/db")

    def setUp(self) -> None:
        super().setUp()
        self.change(registered(DB), gone(DB), registered(A, SICK), TxnRequest(success=[Key("other").put("1")]))
        self.later, self.first = Catalog(self.channel()), self.site
        self.run_now(self.later.__aenter__())
        self.serve(self.later, node=Node("n2", "10.0.0.8"))
        self.second = self.site

    def tearDown(self) -> None:
        self.run_now(self.later.__aexit__(None, None, None))
        super().tearDown()

    def ask(self, site, target: str, index: int = 0) -> StringTransport:
        self.site = site
        return self.send(f"{target}?index={index}&wait=2s")

    def indexes(self, site) -> dict[str, int]:
        return {target: self.received(self.ask(site, target)).index for target in self.lists}

    def test_queries_wait_and_keep_their_index(self) -> None:
        indexes = self.indexes(self.second)
        for site in (self.first, self.second):
            waiting = {target: self.ask(site, target, index) for target, index in indexes.items()}
            self.cluster.advance(1.9)
            self.assertEqual([target for target in waiting if waiting[target].value()], [])
            self.cluster.advance(0.3)
            self.assertEqual({target: self.received(each).index for target, each in waiting.items()}, indexes)

    def test_change_has_its_revision_at_both(self) -> None:
        waiting = self.ask(self.first, WEB, self.indexes(self.second)[WEB])
        self.change(gone(B))
        indexes = [self.received(waiting).index, self.indexes(self.second)[WEB]]
        self.assertEqual(indexes[0], indexes[1])
        self.assertEqual(indexes[0] // 1000, self.call(TXN, TxnRequest()).header.revision)

    def test_agent_that_lags_returns_no_older_list(self) -> None:
        held = self.patch(self.catalog, "_publish", lambda: None)
        self.change(gone(B))
        waiting = self.ask(self.first, WEB, self.indexes(self.second)[WEB])
        held.restore()
        self.catalog._publish()
        self.cluster.advance(1)
        self.assertEqual(waiting.value(), b"")
        self.change(gone(A))
        self.assertEqual(self.received(waiting).json, [])
