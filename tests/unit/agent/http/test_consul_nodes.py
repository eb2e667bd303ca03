"""Nodes, the instances that share an address, and dead machines. tests/system/cli/test_consul_nodes.py has Consul."""

from urllib.parse import quote

from tests.support.discovery.memoryagent import NODE
from tests.support.discovery.registeringagent import PASSING, TTL, WEB, RegistrationCase
from twistedkv.agent.http.consul.registration.nodekeys import LEASE_TTL_S
from twistedkv.agent.nodes import Node, is_shown
from twistedkv.cli.failures import CommandError
from twistedkv.cli.services import listing
from twistedkv.client.discovery.statuses import entries_in, statuses_of
from twistedkv.pb.methods import LEASE_LEASES, LEASE_REVOKE, LEASE_TIME_TO_LIVE, RANGE
from twistedkv.pb.rpc_pb2 import (
    LeaseLeasesRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    RangeRequest,
)

N2 = Node("n2", "10.0.0.2")
PLAIN = "services/web/10.0.0.9:80"


class NodeCase(RegistrationCase):
    def setUp(self):
        super().setUp()
        self.patch(listing, "log_to_terminal", lambda: None)
        self.first = self.registry

    def listed(self, query="?passing"):
        return [(each["Node"]["Node"], each["Service"]["ID"]) for each in self.get(f"health/service/web{query}").json]

    def checks(self, target):
        return [(each["Node"], each["CheckID"], each["Status"]) for each in self.get(f"health/{target}").json]

    def nodes(self):
        return {each["Node"]: each["Address"] for each in self.get("catalog/nodes").json}


class NodeNameTests(NodeCase):
    def setUp(self):
        super().setUp()
        self.start(Node.named("WEB-01", "10.0.0.2"))
        self.serve(self.catalog, node=self.registry.node, registry=self.registry)
        self.register(Check=PASSING)

    def members(self, expression):
        return [each["Name"] for each in self.get(f"agent/members?filter={quote(expression)}").json]

    def test_capitals_are_shown_by_each_agent(self):
        self.tell("maintenance?enable=true")
        self.assertEqual(self.get("agent/self").json["Config"]["NodeName"], "WEB-01")
        self.assertEqual({each["Node"] for each in self.get("agent/checks").json.values()}, {"WEB-01"})
        self.use(self.first)
        self.assertEqual((list(self.nodes()), self.listed("")), (["n1", "WEB-01"], [("WEB-01", "a")]))
        for name in ("WEB-01", "web-01"):
            self.assertEqual({node for node, _, _ in self.checks(f"node/{name}")}, {"WEB-01"})

    def test_filters_find_either_case(self):
        for name in ("WEB-01", "web-01"):
            for operator, count in (("==", 1), ("!=", 0), ("contains", 1), ("matches", 1), ("not matches", 0)):
                for selector in ("Node.Node", "Checks.Node"):
                    expression = f'{selector} {operator} "{name}"'
                    self.assertEqual(len(self.listed(f"?filter={quote(expression)}")), count, expression)

    def test_case_does_not_change_the_node(self):
        """Release 1.2 has stored its keys under the name in lower case."""
        keys = list(self.keys("consul/"))
        self.kill()
        self.start(Node.named("web-01", "10.0.0.2"))
        self.assertEqual((self.listed(), list(self.keys("consul/"))), ([("web-01", "a")], keys))

    def test_members_are_filtered(self):
        self.assertEqual(self.members('Name == "web-01"'), ["WEB-01"])
        self.assertEqual(self.members('Tags.dc == dc1 and Status == 1 and Addr != "10.0.0.2"'), ["n1"])

    def test_invalid_filter_of_members_is_refused(self):
        self.assertEqual(self.get(f"agent/members?filter={quote('Colour == red')}").status, 400)

    def test_node_does_not_leave_in_place_of_one_in_the_wan(self):
        self.assertEqual(self.status_of("force-leave/web-01?wan=1"), 400)
        self.assertEqual(self.members(""), ["n1", "WEB-01"])


class SharedAddressTests(NodeCase):
    def test_instances_without_address_and_port_all_stay(self):
        names = ["http/blog", "http/shop", "http/wiki+1"]
        for name in names:
            self.register(ID=name, Port=0)
        self.assertEqual(self.ids(), names)
        self.tell("service/deregister/http/shop")
        self.kill()
        self.start()
        self.cluster.advance(2 * LEASE_TTL_S)
        self.assertEqual((self.ids(""), len(self.keys("services/"))), (["http/blog", "http/wiki+1"], 2))

    def test_key_of_the_address_is_used_while_it_is_unique(self):
        self.register()
        self.register(ID="b/c")
        self.assertEqual(list(self.keys("services/")), [PLAIN, f"{PLAIN}+n1+b%2Fc"])
        self.tell("service/deregister/a")
        index = self.get("health/service/web").index
        self.cluster.advance(2)
        self.assertEqual((list(self.keys("services/")), self.get("health/service/web").index), ([PLAIN], index))
        self.assertEqual(
            list(self.keys("service-status/")), [f"service-status/web/{each}10.0.0.9:80" for each in ("+n1+", "")]
        )

    def test_instance_in_maintenance_stays_listed_while_it_moves_to_the_key_of_its_address(self):
        self.register()
        self.register(ID="b")
        self.tell("service/maintenance/b?enable=true")
        first = self.member.store.revision
        self.register(Port=81)
        self.cluster.advance(3)
        self.assertIn("service-status/web/10.0.0.9:80", self.keys(""))
        for revision in range(first, self.member.store.revision + 1):
            pairs = self.call(RANGE, RangeRequest(key=b"service", range_end=b"t", revision=revision)).kvs
            statuses = statuses_of(entries_in((pair.key, pair.value) for pair in pairs))
            self.assertIn("b", [status.instance.id for status in statuses if is_shown(status)], revision)

    def test_agents_do_not_take_each_other_s_keys(self):
        for check in (PASSING, TTL):  # With the second one, the first instance has only a report.
            self.use(self.first)
            self.register(Address="10.0.0.9", Check=check)
            before = self.keys("service")
            self.start(N2)
            self.register(Address="10.0.0.9")
            self.assertEqual(self.listed(""), [("n1", "a"), ("n2", "a")])
            self.assertEqual({key: self.keys("service")[key] for key in before}, before)
            self.tell("service/deregister/a")
            self.stop()
            self.use(self.first)
            self.tell("service/deregister/a")

    def test_agents_register_one_address_at_the_same_time(self):
        for agent in (self.first, self.start(N2)):
            self.use(agent)
            self.begin_put("service/register", WEB | {"Address": "10.0.0.9"})
        self.cluster.advance(3)
        self.assertEqual((self.listed(), len(self.keys("services/"))), ([("n1", "a"), ("n2", "a")], 2))

    def test_instance_moves_away_from_a_key_that_another_program_overwrites(self):
        self.register()
        self.put(PLAIN, "10.0.0.9:80")
        self.cluster.advance(3)
        self.assertEqual(self.listed(), [("10.0.0.9", "web:10.0.0.9:80"), ("n1", "a")])
        self.assertEqual(self.keys("services/")[PLAIN].value, b"10.0.0.9:80")

    def test_restart_leaves_no_key_under_an_earlier_name(self):
        for name in "ba":  # The next process gives the key of the address to the other instance.
            self.register(ID=name, Check=PASSING)
        self.stop()
        self.start()
        self.tell("check/fail/service:a")
        self.assertEqual((self.ids(), len(self.keys("services/"))), (["b"], 1))

    def test_restart_leaves_no_gap_at_an_address_of_another_agent(self):
        self.register()
        self.start(N2)
        self.register(Address="10.0.0.9")
        self.kill()
        states = []
        self.catalog.subscribe(lambda changes: states.extend(s and s.state for i, s in changes.items() if i.service))
        self.start(N2)
        self.cluster.advance(2 * LEASE_TTL_S)
        self.assertEqual(set(states), {"passing"})

    def test_health_is_that_of_each_instance(self):
        self.register(Check=PASSING)
        self.register(ID="b", Check=PASSING)
        self.tell("check/fail/service:a")
        self.cluster.advance(3)
        self.assertEqual((self.ids(), list(self.keys("services/"))), (["b"], [f"{PLAIN}+n1+b"]))

    def test_maintenance_of_an_id_leaves_the_others_alone(self):
        self.register()
        self.tell("service/maintenance/a?enable=true")
        self.assertIn("service-status/web/10.0.0.9:80/maintenance", self.keys(""))
        self.register(ID="b")
        self.register(ID="c")
        for target, expected in (
            ("service/maintenance/b?enable=true", ["c"]),
            ("service/deregister/c", []),
            ("service/maintenance/b?enable=false", ["b"]),
            ("service/maintenance/b?enable=true", []),
            ("service/maintenance/a?enable=false", ["a"]),
        ):
            self.tell(target)
            self.cluster.advance(0.1)
            self.assertEqual((self.ids(), len(self.keys("services/"))), (expected, len(expected)), target)

    def test_maintenance_of_an_address_covers_all_its_instances(self):
        for name in "abc":
            self.register(ID=name)
        self.tell("service/maintenance/b?enable=true")
        self.assertEqual(self.tkv("service", "disable", "web", "10.0.0.9:80").count("in maintenance"), 3)
        self.tell("service/deregister/c")
        self.assertEqual((self.ids(), self.ids(""), self.keys("services/")), ([], ["a", "b"], {}))
        self.tkv("service", "enable", "web", "10.0.0.9:80")
        self.assertEqual((self.ids(), len(self.keys("services/"))), (["a", "b"], 2))


class NodeTests(NodeCase):
    def test_service_belongs_to_the_node_of_its_agent(self):
        self.start(N2)
        self.register(Address="10.0.0.77", Check=PASSING)
        self.register(ID="b", Port=81)
        found = [
            [each[name] for name in ("Node", "Address", "ServiceAddress")]
            for each in self.get("catalog/service/web").json
        ]
        self.assertEqual(found, [["n2", "10.0.0.2", "10.0.0.77"], ["n2", "10.0.0.2", ""]])
        self.assertEqual(list(self.get("catalog/node/N2").json["Services"]), ["a", "b"])
        self.assertEqual([each["ID"] for each in self.get("catalog/node-services/n2").json["Services"]], ["a", "b"])
        self.assertEqual(self.checks("node/n2"), [("n2", "serfHealth", "passing"), ("n2", "service:a", "passing")])
        node = self.get("catalog/node/n2").json
        self.assertEqual([self.get(f"catalog/node/{node['Node']['ID'][:n]}").json for n in (8, 36)], [node, node])
        self.assertEqual([self.get(f"{each}/node/none").json for each in ("catalog", "health")], [None, []])

    def test_node_without_services(self):
        self.start(N2)
        self.put("services/db/a", "10.0.0.3:5432")
        self.tell("maintenance?enable=true")
        self.assertEqual(self.nodes(), {"10.0.0.3": "10.0.0.3", "n1": "10.0.0.9", "n2": "10.0.0.2"})
        self.assertEqual([each["Name"] for each in self.get("agent/members").json], ["n1", "n2"])
        self.assertEqual(self.checks("state/critical"), [("n2", "_node_maintenance", "critical")])
        self.kill()
        self.cluster.advance(2 * LEASE_TTL_S)
        self.assertIn(("n2", "serfHealth", "critical"), self.checks("state/critical"))
        self.assertEqual([each["Status"] for each in self.get("agent/members").json], [1, 4])
        self.assertEqual(self.catalog.names(), ["db"])

    def test_near(self):
        self.register()
        self.start(N2)
        self.register()
        self.assertEqual([self.listed(f"?near={name}")[0][0] for name in ("n2", "_agent")], ["n2", "n1"])


class DeadNodeTests(NodeCase):
    def die(self, **options):
        self.start(N2, **options)
        self.register(Check={"TTL": "1h", "Status": "passing"})
        self.kill()
        self.use(self.first)
        self.cluster.advance(LEASE_TTL_S + 2)

    def long_leases(self):
        leases = (each.ID for each in self.call(LEASE_LEASES, LeaseLeasesRequest()).leases)
        left = {each: self.call(LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=each)).TTL for each in leases}
        return {lease: ttl_s for lease, ttl_s in left.items() if ttl_s > 3600}

    def test_dead_node_is_critical_until_it_returns(self):
        self.die()
        self.assertEqual((self.listed(""), self.listed(), self.keys("services/")), ([("n2", "a")], [], {}))
        expected = [("n2", "serfHealth", "critical"), ("n2", "service:a", "passing")]
        self.assertEqual((self.checks("node/n2"), self.checks("state/critical")), (expected, expected[:1]))
        self.assertEqual(
            [each["Status"] for each in self.get("health/service/web").json[0]["Checks"]], ["critical", "passing"]
        )
        self.assertRegex(self.tkv("service", "list"), "failing +n2 +a +the node n2 is down")
        self.start(N2)
        self.assertEqual((self.listed(), self.checks("state/critical")), ([("n2", "a")], []))

    def test_registration_and_deregistration_never_show_a_dead_node(self):
        seen = []
        self.catalog.subscribe(lambda changes: seen.extend(each.is_node_down for each in changes.values() if each))
        self.register()
        self.register(Port=81)
        self.register(ID="b", Port=81)
        self.tell("service/deregister/a")
        self.cluster.advance(2)
        self.assertEqual(set(seen), {False})

    def test_dead_node_stays_for_72_hours_after_its_death(self):
        self.cluster.advance(100)
        (left_s,) = self.long_leases().values()
        self.assertIn(left_s - 72 * 3600, range(-1, 11))

    def test_agent_can_ask_for_a_shorter_time(self):
        self.die(retention_s=60)
        self.cluster.advance(45)
        self.assertEqual(self.listed(""), [("n2", "a")])
        self.cluster.advance(15)
        self.assertEqual((self.listed(""), list(self.nodes())), ([], ["n1"]))

    def test_agent_can_ask_for_no_time(self):
        self.die(retention_s=0)
        self.assertEqual((self.listed(""), list(self.nodes())), ([], ["n1"]))

    def test_stopped_agent_leaves(self):
        self.start(N2)
        self.register()
        self.stop()
        self.cluster.advance(LEASE_TTL_S + 2)
        self.assertEqual((self.listed(""), list(self.nodes())), ([], ["n1"]))

    def test_removal_by_command(self):
        for remove in (lambda: self.tkv("service", "forget", "N2"), lambda: self.tell("force-leave/n2")):
            self.die()
            remove()
            self.cluster.advance(0.1)
            self.assertEqual((self.listed(""), list(self.nodes())), ([], ["n1"]))
        self.assertRaises(CommandError, self.tkv, "service", "forget", "n2")
        self.assertEqual(self.status_of("force-leave/n2"), 404)

    def test_running_agent_restores_its_retained_keys(self):
        self.register()
        before = self.keys("").keys()
        self.tkv("service", "forget", NODE.name)
        self.cluster.advance(1)
        self.assertEqual(self.keys("").keys(), before)
        (lease,) = self.long_leases()
        self.call(LEASE_REVOKE, LeaseRevokeRequest(ID=lease))
        self.cluster.advance(2)
        self.assertEqual((self.keys("").keys(), len(self.long_leases())), (before, 1))

    def test_restart_leaves_neither_a_lease_nor_a_service_without_a_definition(self):
        self.die()
        self.delete("consul/agents/n2/services/a")
        self.start(N2)
        self.cluster.advance(1)
        self.assertEqual((self.listed(""), len(self.long_leases())), ([], 2))

    def test_grace_after_an_outage(self):
        """An agent that is back later than the reader is neither down nor out of service meanwhile."""
        self.start(N2)
        self.register(Check={"TTL": "1h", "Status": "passing"})
        self.kill()
        self.use(self.first)
        self.cluster.stop(1)
        self.cluster.advance(2 * LEASE_TTL_S)
        self.cluster.down.clear()
        self.cluster.advance(LEASE_TTL_S + 2)
        self.assertNotIn("services/web/10.0.0.2:80", self.keys("services/"))
        self.assertEqual((self.listed(), self.checks("state/critical")), ([("n2", "a")], []))
        self.cluster.advance(20)
        self.assertEqual((self.listed(), self.checks("state/critical")), ([], [("n2", "serfHealth", "critical")]))


class TextTests(NodeCase):
    def test_text_reaches_the_catalog_unchanged_and_the_terminal_in_one_line(self):
        persian, lines = "\u0645\u06cc\u200c\u0634\u0648\u062f\u00a0!", "first\nsecond\x1b[2J"
        self.register(Tags=[persian, lines], Meta={"about": lines})
        self.stop()
        self.start()
        (entry,) = self.get("catalog/service/web").json
        self.assertEqual((entry["ServiceTags"], entry["ServiceMeta"]), ([persian, lines], {"about": lines}))
        _, line = self.tkv("service", "list").splitlines()
        self.assertIn(f"{persian},first\\nsecond\\x1b[2J", line)
        self.assertIn("about=first\\nsecond\\x1b[2J", line)
