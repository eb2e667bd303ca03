"""Registration through Consul's API. tests/system/cli/test_consul_registration.py compares it with Consul."""

import json
from random import Random

from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from tests.support.discovery.memoryagent import NODE
from tests.support.discovery.registeringagent import PASSING, TTL, WEB, RegistrationCase
from tests.support.selection import slow
from twistedkv.agent.http.consul.registration import nodekeys, pending, registry
from twistedkv.agent.http.consul.registration.nodekeys import LEASE_TTL_S
from twistedkv.agent.http.consul.registration.registry import AgentRegistry
from twistedkv.agent.http.consul.resource import MAX_BODY_BYTES
from twistedkv.client.concurrency.lease import keep_alive
from twistedkv.pb.methods import PUT, TXN
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.protocols.rpc import ServerMethod

STORED = "consul/agents/n1/services/"


class ServiceTests(RegistrationCase):
    def test_instance_is_an_ordinary_one_when_the_response_arrives(self):
        addresses = {"grpc": {"Address": "grpc://10.0.0.9:90", "Port": 90}}
        self.register(Name="Web", Tags=["v2"], TaggedAddresses=addresses)
        (instance,) = self.catalog.instances("web")
        self.assertEqual((instance.address, instance.tags), ("10.0.0.9:80", ("v2",)))
        self.serve(self.catalog)  # Another agent needs only the catalog.
        service = self.get("health/service/web").json[0]["Service"]
        self.assertEqual((service["ID"], service["Service"]), ("a", "Web"))
        self.assertEqual(service["TaggedAddresses"]["grpc"], addresses["grpc"])
        self.assertEqual(self.get("catalog/services").json, {"Web": ["v2"]})

    def test_deregistration_leaves_no_key(self):
        before = self.keys("")
        self.register(ID="a/b", Check=PASSING)
        self.tell("service/maintenance/a/b?enable=true")
        self.tell("service/deregister/a%2Fb")
        self.assertEqual((self.ids(""), self.get("agent/services").json, self.statuses()), ([], {}, {}))
        self.cluster.advance(1)
        self.assertEqual(self.keys(""), before)

    def test_service_moves_to_a_new_address(self):
        self.register(Check=PASSING)
        self.register(Port=81, Check=TTL)
        self.assertEqual([each.port for each in self.catalog.instances("web")], [81])

    def test_same_registration_writes_nothing(self):
        self.register(Check=PASSING)
        self.tell("check/pass/service:a?note=well")
        before = self.keys("")
        self.register(Check=TTL)
        self.tell("check/pass/service:a?note=fine")
        self.cluster.advance(10)
        self.assertEqual(self.keys(""), before)

    def test_checks_stay_unless_they_are_replaced(self):
        self.register(Check=PASSING)
        self.tell("check/register", {"Name": "extra", "ServiceID": "a"} | TTL)
        self.register(Tags=["v2"], Check=TTL)
        self.assertEqual((self.statuses(), self.ids()), ({"service:a": "passing", "extra": "critical"}, []))
        self.register("?replace-existing-checks=true", Check=TTL)
        self.assertEqual((self.statuses(), self.ids()), ({"service:a": "passing"}, ["a"]))
        self.tell("check/deregister/service:a")
        self.assertEqual((self.statuses(), self.ids()), ({}, ["a"]))

    def test_check_moves_to_the_service_that_uses_its_id(self):
        self.register(Check=TTL | {"CheckID": "c"})
        self.register(ID="b", Port=81, Check=TTL | {"CheckID": "c"})
        self.assertEqual((self.get("agent/checks").json["c"]["ServiceID"], self.ids()), ("b", ["a"]))

    def test_errors(self):
        self.register(Check=TTL)
        for target, body, status in (
            ("service/register", None, 400),
            ("service/register", [], 400),
            ("service/register", WEB | {"Notes": "x" * MAX_BODY_BYTES}, 413),
            ("service/deregister/", None, 400),
            ("service/deregister/unknown", None, 200),
            ("service/maintenance/unknown?enable=true", None, 404),
            ("service/maintenance/a", None, 400),
            ("check/pass/unknown", None, 404),
            ("check/update/service:a", {"Status": "fine"}, 400),
            ("check/register", {"Name": "of the node"} | TTL, 400),
            ("check/register", {"Name": "c", "ServiceID": "unknown"} | TTL, 404),
            ("services", None, 405),
        ):
            self.assertEqual(self.status_of(target, body), status, target)
        self.assertEqual([self.get(f"agent/service/{each}").status for each in ("unknown", "deregister/a")], [404, 405])
        self.assertEqual(list(self.get("agent/services").json), ["a"])

    def test_limit_allows_changes(self):
        self.patch(registry, "MAX_SERVICES", 1)
        self.register()
        self.assertEqual(self.status_of("service/register", WEB | {"ID": "b", "Port": 81}), 400)
        self.register(Port=81)
        self.assertEqual(self.ids(), ["a"])

    def test_registration_goes_on_if_its_client_disconnects(self):
        self.begin_put("service/register", WEB)
        self.connection.connectionLost(Failure(ConnectionDone()))
        self.cluster.advance(1)
        self.assertEqual((self.ids(), list(self.keys(STORED))), (["a"], [f"{STORED}a"]))

    def test_service_that_asks_for_a_sidecar(self):
        for _ in range(2):
            self.register(ID="a", Connect={"sidecar_service": {}})
        self.assertEqual((self.ids(), sum("sidecar" in line for line in self.said)), (["a"], 1))


class ConcurrencyTests(RegistrationCase):
    def random_change(self, random):
        service, check = random.choice("abcd"), random.choice("wxyz")
        definition = WEB | {"ID": service, "Port": random.randrange(80, 85), "Check": TTL | {"CheckID": check}}
        return random.choice(
            [
                *[("service/register", definition)] * 3,
                (f"service/deregister/{service}", None),
                (f"service/maintenance/{service}?enable={random.choice(['true', 'false'])}", None),
                ("check/register", TTL | {"Name": check, "ServiceID": service}),
                (f"check/deregister/{check}", None),
            ]
        )

    def outcome(self, changes, *, is_concurrent):
        """The responses, the agent's view and the stored keys. Afterwards, there are no services."""
        if is_concurrent:
            transports = [self.begin_put(*change) for change in changes]
            self.cluster.advance(3)
            statuses = [self.received(transport).status for transport in transports]
        else:
            statuses = [self.status_of(*change) for change in changes]
            self.cluster.advance(3)
        stored = {key: pair.value for key, pair in self.keys(STORED).items()}
        found = statuses, self.get("agent/services").json, self.statuses(), stored, self.ids(), self.ids("")
        for service in "abcd":
            self.tell(f"service/deregister/{service}")
        return found

    @slow
    def test_concurrent_changes_have_the_result_of_their_order(self):
        for seed in range(25):
            random = Random(seed)
            changes = [self.random_change(random) for _ in range(15)]
            concurrent = self.outcome(changes, is_concurrent=True)
            self.assertEqual(concurrent, self.outcome(changes, is_concurrent=False), seed)

    def test_limit_counts_the_services_that_are_being_stored(self):
        self.patch(registry, "MAX_SERVICES", 2)
        changes = [("service/register", WEB | {"ID": name, "Port": 80 + n}) for n, name in enumerate("abc")]
        self.assertEqual(self.outcome(changes, is_concurrent=True)[0], [200, 200, 400])


class HealthTests(RegistrationCase):
    def test_ttl_restarts_with_each_heartbeat(self):
        self.register(Check=TTL)
        self.assertEqual(self.ids(), [])
        for _ in range(2):
            self.tell("check/pass/service:a")
            self.cluster.advance(29)
            self.assertEqual(self.ids(), ["a"])
        self.cluster.advance(2)
        self.assertEqual((self.ids(), self.statuses()), ([], {"service:a": "critical"}))

    def test_warning_is_neither_passing_nor_critical(self):
        self.register(Check=PASSING)
        self.tell("check/update/service:a", {"Status": "warning", "Output": "slow"})
        self.assertEqual((self.ids(), self.statuses(), self.keys("services/")), ([], {"service:a": "warning"}, {}))
        (check,) = self.get("health/state/warning").json
        self.assertEqual((check["Status"], check["Output"], check["Type"]), ("warning", "slow", "ttl"))
        self.assertEqual(
            (self.catalog.statuses("web")[0].state, self.get("health/state/critical").json), ("warning", [])
        )
        self.tell("check/fail/service:a")
        self.assertEqual(
            (self.catalog.statuses("web")[0].state, self.get("health/state/warning").json), ("failing", [])
        )

    def test_health_of_a_local_service_is_the_http_status(self):
        self.register(ID="a/b", Check=PASSING)
        self.register(ID="c")
        for target, status, reason in (
            ("check/pass/service:a/b", 200, "passing"),
            ("check/warn/service:a/b", 429, "warning"),
            ("check/fail/service:a/b", 503, "critical"),
            ("service/maintenance/a/b?enable=true", 503, "maintenance"),
        ):
            self.tell(target)
            for selection in ("id/a/b", "name/web"):
                response = self.get(f"agent/health/service/{selection}?format=text")
                self.assertEqual((response.status, response.body), (status, reason.encode()))
        self.assertEqual(self.get("agent/health/service/id/c").json["AggregatedStatus"], "passing")
        self.assertEqual([self.get(f"agent/health/service/{each}/none").status for each in ("id", "name")], [404, 404])

    def test_only_a_lasting_critical_check_deregisters_its_service(self):
        check = {"TTL": "1h", "DeregisterCriticalServiceAfter": "1s"}  # The minimum is one minute.
        for port, service_id in enumerate(("dead", "warning", "flapping"), 1):
            self.register(ID=service_id, Port=port, Check=check)
        self.register(ID="kept", Check=TTL)
        self.tell("check/warn/service:warning")
        self.cluster.advance(55)
        self.assertEqual(len(self.ids("")), 4)
        self.tell("check/pass/service:flapping")
        self.tell("check/fail/service:flapping")
        self.cluster.advance(20)
        self.assertEqual(self.ids(""), ["flapping", "kept", "warning"])

    def test_same_registration_restarts_the_ttl_and_the_time_until_deregistration(self):
        for _ in range(4):
            self.register(Check=PASSING)
            self.register(ID="b", Port=81, Check=TTL | {"DeregisterCriticalServiceAfter": "1m"})
            self.cluster.advance(25)
            self.assertEqual((self.ids(), self.ids("")), (["a"], ["a", "b"]))

    def test_second_agent_with_the_same_node_keeps_the_definition_of_a_live_service(self):
        self.register(Check=PASSING | {"DeregisterCriticalServiceAfter": "1m"})
        second = AgentRegistry(self.channel(), self.catalog, NODE)
        self.run_now(second.__aenter__())
        for _ in range(5):
            self.cluster.advance(25)
            self.tell("check/pass/service:a")
        self.run_now(second.__aexit__())
        self.assertEqual((self.ids(), list(self.keys(STORED))), (["a"], [f"{STORED}a"]))

    def test_service_maintenance_is_that_of_tkv(self):
        self.register()
        self.tell("service/maintenance/a?enable=true&reason=disk")
        self.assertEqual((self.ids(), self.catalog.statuses("web")[0].maintenance.reason), ([], "disk"))
        self.assertEqual(self.statuses(), {"_service_maintenance:a": "critical"})
        self.tell("service/maintenance/a?enable=false")
        self.assertEqual((self.ids(), self.statuses()), (["a"], {}))

    def test_node_maintenance_covers_later_services_and_restarts(self):
        self.register(Check=PASSING)
        self.tell("maintenance?enable=true&reason=reboot")
        self.register(ID="b", Port=81)
        self.assertEqual(self.ids(), [])
        self.tell("maintenance?enable=false")
        self.assertEqual(self.ids(), ["a", "b"])
        self.tell("maintenance?enable=true&reason=reboot")
        self.stop()
        self.start()
        self.assertEqual((self.ids(), self.get("agent/checks").json["_node_maintenance"]["Notes"]), ([], "reboot"))


class RestartTests(RegistrationCase):
    def test_quick_restart_leaves_no_gap(self):
        self.register(Check=PASSING)
        created = self.keys("services/")["services/web/10.0.0.9:80"].create_revision
        self.stop()
        self.cluster.advance(2)
        self.start()
        self.cluster.advance(2 * LEASE_TTL_S)
        self.assertEqual([pair.create_revision for pair in self.keys("services/").values()], [created])
        self.cluster.advance(30)
        self.assertEqual(self.ids(), [])

    @slow
    def test_ttl_check_keeps_its_state_and_its_deadline(self):
        self.register(Check={"TTL": "5m"})
        self.register(ID="b", Port=81, Check={"TTL": "5m"})
        self.tell("check/pass/service:a")
        self.cluster.advance(100)
        self.tell("check/pass/service:a")
        self.tell("check/warn/service:b?note=slow")
        for end in (self.stop, self.kill):
            end()
            self.cluster.advance(100)
            self.start()
        self.cluster.advance(95)
        self.assertEqual((self.ids(), self.statuses()), (["a"], {"service:a": "passing", "service:b": "warning"}))
        self.assertEqual(self.get("agent/checks").json["service:b"]["Output"], "slow")
        self.cluster.advance(10)
        self.assertEqual((self.ids(), set(self.statuses().values())), ([], {"critical"}))

    def test_ttl_that_ends_during_a_restart_is_critical(self):
        self.register(Check={"TTL": "3s", "Status": "passing"})
        self.kill()
        self.cluster.advance(5)
        self.assertEqual(self.ids(), ["a"])
        self.start()
        self.assertEqual((self.ids(), self.statuses()), ([], {"service:a": "critical"}))

    def test_expired_ttl_stays_critical_although_its_lease_was_extended(self):
        self.register(Check=PASSING)
        self.cluster.advance(25)
        (stored,) = self.keys("consul/agents/n1/checks/").values()
        self.run_now(anext(renewals := keep_alive(self.channel(), stored.lease)))  # A new leader has this effect.
        self.run_now(renewals.aclose())
        self.cluster.advance(7)
        self.kill()
        self.start()
        self.assertEqual(self.statuses(), {"service:a": "critical"})

    def test_failure_of_a_ttl_check_outlasts_a_restart(self):
        self.register(Check=PASSING)
        self.tell("check/fail/service:a")
        self.kill()
        self.start()
        self.assertEqual(self.statuses(), {"service:a": "critical"})

    def test_after_a_late_restart_a_ttl_has_time_for_its_next_heartbeat(self):
        self.register(Check={"TTL": "5m", "DeregisterCriticalServiceAfter": "1m"})
        self.stop()
        self.cluster.advance(2 * LEASE_TTL_S)
        self.start()
        self.cluster.advance(90)
        self.tell("check/pass/service:a")
        self.assertEqual(self.ids(), ["a"])

    def test_stored_commands_and_malformed_keys_are_skipped(self):
        self.register()
        self.stop()
        script = {"Name": "b", "Check": {"Args": ["touch", "x"], "Interval": "1s"}}
        for name, value in (("b", json.dumps(script)), ("c", "{"), ("d", '{"Name": "other"}')):
            self.put(STORED + name, value)
        self.said.clear()
        self.start()
        self.assertEqual((list(self.get("agent/services").json), len(self.said)), (["a"], 3))

    def test_no_service_is_unknown_before_the_definitions_are_read(self):
        self.serve(self.catalog, registry=AgentRegistry(self.channel(), self.catalog, NODE))
        self.assertEqual(self.status_of("check/pass/a"), 503)

    def test_request_waits_for_an_agent_that_is_starting(self):
        self.stop()
        self.registry = AgentRegistry(self.channel(), self.catalog, NODE)
        self.serve(self.catalog, registry=self.registry)
        waiting = self.begin_put("service/register", WEB)
        self.running.append(self.run_now(self.registry.__aenter__()))
        self.cluster.advance(1)
        self.assertEqual((self.received(waiting).status, self.ids()), (200, ["a"]))

    def test_maintenance_of_the_address_is_shown_before_the_instance_is_registered_again(self):
        """``tkv service disable`` and release 1.1 write such a key."""
        self.register()
        self.call(PUT, PutRequest(key=b"service-status/web/10.0.0.9:80/maintenance", value=b"disk"))
        self.stop()
        self.cluster.advance(2 * LEASE_TTL_S)
        self.patch(nodekeys.NodeRegistrations, "publish", lambda *arguments: None)  # as if the write took long
        self.start()
        self.assertEqual(self.statuses(), {"_service_maintenance:a": "critical"})

    def test_keys_of_the_earlier_process_are_corrected_at_once(self):
        self.register(Check=TTL)
        self.stop()
        self.start()
        self.tell("service/deregister/a")
        self.cluster.advance(0.5)
        self.assertEqual(self.keys("service") | self.keys("consul/agents/"), {})


class OutageTests(RegistrationCase):
    def recover(self):
        self.cluster.down.clear()
        self.cluster.advance(10)

    def test_changes_during_an_outage_are_stored_afterwards_in_order(self):
        self.register()
        self.cluster.stop(1)
        self.tell("service/deregister/a")
        self.register(ID="b", Port=81, Check=TTL)
        self.register(ID="b", Port=82, Check=TTL)
        self.register(ID="c", Port=83)
        self.tell("service/maintenance/c?enable=true")
        self.cluster.advance(5)
        self.tell("check/pass/service:b")
        self.assertEqual(list(self.get("agent/services").json), ["b", "c"])
        self.recover()
        self.assertEqual((self.ids(), self.ids("")), (["b"], ["b", "c"]))
        stored = {key: json.loads(pair.value)["Port"] for key, pair in self.keys(STORED).items()}
        self.assertEqual(stored, {f"{STORED}b": 82, f"{STORED}c": 83})

    def test_heartbeat_during_an_outage_is_stored_afterwards(self):
        self.register(Check={"TTL": "5m"})
        self.cluster.stop(1)
        self.cluster.advance(5)
        self.tell("check/pass/service:a")
        self.recover()
        self.kill()
        self.cluster.advance(60)
        self.start()
        self.assertEqual(self.ids(), ["a"])

    def test_changes_during_an_outage_are_stored_concurrently(self):
        """After the first one, all others are sent before any of them is answered."""
        self.cluster.stop(1)
        for number in range(20):
            self.register(ID=f"s{number}", Port=80 + number)
        held, service = [], self.cluster.methods[TXN.path].service

        def hold_definitions(call):
            if STORED.encode() in call.message and f"{STORED}s0".encode() not in call.message:
                held.append(call)
            else:
                service(call)

        self.cluster.replace(ServerMethod(TXN, hold_definitions))
        self.cluster.down.clear()
        self.cluster.advance(4)
        self.assertEqual(len(held), 19)

    def test_registration_succeeds_if_its_write_gets_no_response(self):
        self.cluster.silent.add(1)
        self.register()
        self.cluster.silent.clear()
        self.recover()
        self.assertEqual((self.ids(), list(self.keys(STORED))), (["a"], [f"{STORED}a"]))

    def test_change_beyond_the_limit_has_no_effect(self):
        self.patch(pending, "MAX_PENDING_WRITES", 1)
        self.cluster.stop(1)
        self.register()
        self.assertEqual(self.status_of("service/deregister/a"), 500)
        self.recover()
        self.assertEqual((self.ids(), list(self.keys(STORED))), (["a"], [f"{STORED}a"]))


class AccessTests(RegistrationCase):
    def test_off_by_default(self):
        self.serve(self.catalog)
        self.assertEqual((self.status_of("service/register", WEB), self.get("agent/checks").status), (501, 501))

    def test_web_pages_cannot_write(self):
        for origin in ("http://localhost:8500", "null"):
            self.assertEqual(self.status_of("service/register", WEB, field=f"Origin: {origin}"), 403)
        response = self.received(self.send("agent/service/register", "POST", body=json.dumps(WEB).encode()))
        self.assertEqual((response.status, self.keys("service")), (405, {}))

    def test_token_guards_the_agent_routes_but_not_the_catalog(self):
        self.serve(self.catalog, registry=self.registry, token="s+1")
        for query, field, status in (
            ("", "Accept: */*", 403),
            ("?token=", "X-Consul-Token: s", 403),
            ("?token=%ff", "Authorization: Basic s+1", 403),
            ("?token=s%2B1", "Accept: */*", 200),
            ("?token=", "X-Consul-Token: s+1", 200),
            ("", "Authorization: bearer s+1", 200),
        ):
            self.assertEqual(self.status_of(f"service/register{query}", WEB, field=field), status, (query, field))
        self.assertEqual((self.get("agent/services").status, self.ids()), (403, ["a"]))

    def test_rejected_writes_are_logged_at_a_limited_rate_without_their_token(self):
        self.serve(self.catalog, registry=self.registry, token="s")
        for _ in range(3):
            self.status_of("service/register?token=wrong", WEB)
        (line,) = self.said
        self.assertNotIn("wrong", line)

    def test_body_of_a_rejected_request_is_not_kept(self):
        self.serve(self.catalog, registry=self.registry, token="s")
        for token, kept in (("wrong", b""), ("s", b"{")):
            connection = self.site.buildProtocol(None)
            connection.makeConnection(StringTransport())
            connection.dataReceived(f"PUT /v1/agent/x?token={token} HTTP/1.1\r\nContent-Length: 2\r\n\r\n{{".encode())
            self.assertEqual(connection.requests[0].content.getvalue(), kept)
