"""Service definitions as Consul's clients send them."""

import json
from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.agent.http.consul.jsonobject import JSONObject
from twistedkv.agent.http.consul.registration.definitions import MAX_CHECKS, MAX_DEFINITION_BYTES, ServiceDefinition
from twistedkv.agent.http.consul.registration.details import ServiceDetails
from twistedkv.agent.nodes import Node
from twistedkv.client.discovery.checks import Check
from twistedkv.client.discovery.instances import Instance

TTL = {"TTL": "10s"}
ANY_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5) | st.just("1s"),
    lambda parts: st.lists(parts, max_size=2) | st.dictionaries(st.sampled_from(["Port", "TTL", "a"]), parts),
    max_leaves=4,
)


def parsed(**fields):
    return ServiceDefinition.parse(
        JSONObject.parse(json.dumps({"Name": "web"} | fields).encode()), Node("n1", "10.0.0.9")
    )


class DefinitionTests(SynchronousTestCase):
    def test_defaults(self):
        definition = parsed(Check={}, Checks=None, Tags=None, Connect={"Native": False}, Proxy={"Expose": {}})
        self.assertEqual((definition.id, definition.instance.address, definition.checks), ("web", "10.0.0.9", ()))

    def test_names_of_fields_ignore_case_and_underscores(self):
        definition = parsed(iD="a", PORT=80, enable_tag_override=True, check={"ttl": 2e9, "Args": None})
        self.assertEqual(definition, parsed(ID="a", Port=80, EnableTagOverride=True, Check={"TTL": 2e9}))
        self.assertEqual(definition.checks[0].ttl_s, 2)

    def test_name_keeps_dots_and_capitals(self):
        instance = parsed(Name="go.Micro", Address="fd00::1", Port=80).instance
        self.assertEqual(instance.key, b"services/go.micro/[fd00::1]:80")
        self.assertEqual(ServiceDetails.of(Instance.parse(instance.key, instance.encoded())).name, "go.Micro")

    def test_check_ids(self):
        for fields, expected in (
            ({"Check": TTL}, ["service:a"]),
            ({"Check": {}, "Checks": [TTL]}, ["service:a"]),
            ({"Check": TTL, "Checks": [TTL | {"CheckID": "own"}, TTL]}, ["service:a:1", "own", "service:a:3"]),
        ):
            self.assertEqual([check.id for check in parsed(ID="a", **fields).checks], expected)

    def test_probes(self):
        common = {"name": "service:web", "interval_s": 5, "timeout_s": 10, "failures": 1}
        for fields, target, options in (
            ({"HTTP": "http://a/b", "Header": {"X": ["1", "2"]}}, "http://a/b", {"headers": {"X": "1, 2"}}),
            ({"HTTP": "http://u:p%40@a/@b"}, "http://a/@b", {"headers": {"Authorization": "Basic dTpwQA=="}}),
            ({"HTTP": "https://a", "TLSSkipVerify": True, "Method": "get"}, "https://a", {"verify": False}),
            ({"TCP": ":80", "Timeout": "2s"}, "tcp://localhost:80", {"timeout_s": 2}),
            ({"TCP": "a:1", "Interval": "1ms", "TTL": "0s"}, "tcp://a:1", {"interval_s": 1}),
            ({"GRPC": "a:1/b", "FailuresBeforeCritical": 3}, "grpc://a:1/b", {"failures": 3}),
            ({"GRPC": "a:1", "GRPCUseTLS": True}, "grpcs://a:1", {}),
        ):
            (check,) = parsed(Check={"Interval": "5s"} | fields).checks
            self.assertEqual(check.probe, Check(target, **common | options))

    def test_no_field_becomes_a_command(self):
        for fields in (
            *({name: ["touch", "x"]} for name in ("Args", "ScriptArgs", "script_args")),
            *({name: "touch x"} for name in ("Script", "DockerContainerID", "HTTP", "TCP", "GRPC")),
            {"HTTP": " http://a; touch x"},
            {"HTTP": "http://a", "Args": ["true"]},
        ):
            self.assertRaises(ValueError, parsed, Check={"Interval": "1s"} | fields)

    def test_invalid_definitions(self):
        for fields in (
            *({"Name": name} for name in (None, "a/b", "a b", ".", 1)),
            *({"Address": address} for address in ("0.0.0.0", "a:80", "http://a")),
            *({"Port": port} for port in ("80", -1, 65536, True)),
            {"ID": "a\nb"},
            {"Tags": "a"},
            {"Tags": ["a" * MAX_DEFINITION_BYTES]},
            {"Meta": {"a.b": "c"}},
            {"Connect": {"Native": True}},
            {"Namespace": "shop"},
            {"Partition": "eu"},
            {"Check": TTL | {"Namespace": "shop"}},
            {"Check": TTL | {"SuccessBeforePassing": 2}},
            {"Check": TTL | {"FailuresBeforeWarning": 1, "FailuresBeforeCritical": 2}},
            {"Checks": [TTL] * (MAX_CHECKS + 1)},
            {"Check": {"HTTP": "http://a"}},
            {"Check": {"HTTP": "http://a", "Interval": "1s", "Method": "POST"}},
            {"Check": {"TCP": "a:1", "Interval": "1s"} | TTL},
            {"Check": {"TTL": "10"}},
            {"Check": TTL | {"Status": "fine"}},
        ):
            self.assertRaises(ValueError, parsed, **fields)

    def test_values_without_an_effect_are_accepted(self):
        check = TTL | {"SuccessBeforePassing": 1, "FailuresBeforeWarning": 0, "OutputMaxSize": 10}
        for connect in (None, "", [], {}, {"Native": False, "SidecarService": None}):
            definition = parsed(Connect=connect, Proxy={}, Namespace="default", Locality={"Zone": "a"}, Check=check)
            self.assertEqual(definition, parsed(Check=TTL))

    def test_token_is_not_stored(self):
        self.assertNotIn(b"secret", parsed(Token="secret", Check=TTL | {"Token": "secret"}).encoded())

    @given(
        st.dictionaries(
            st.sampled_from(["ID", "Address", "Port", "Tags", "Meta", "Weights", "Checks"]), ANY_JSON, max_size=1
        ),
        st.dictionaries(st.sampled_from(["Header", "Timeout", "CheckID", "Notes", "TTL"]), ANY_JSON, max_size=1),
    )
    def test_accepted_definition_is_the_same_after_it_was_stored(self, service, check):
        try:
            definition = parsed(**service, Check={"HTTP": "http://a", "Interval": "1s"} | check)
        except ValueError:
            return
        self.assertEqual(
            ServiceDefinition.parse(JSONObject.parse(definition.encoded()), Node("n1", "10.0.0.9")), definition
        )

    def test_malformed_details_of_another_program_are_ignored(self):
        plain = Instance("web", "10.0.0.1:80")
        for consul in ({"Name": "db"}, {"Name": "web", "ID": 1}, {"Name": "web", "CheckLabels": {"a": []}}):
            self.assertEqual(ServiceDetails.of(replace(plain, consul=consul)), ServiceDetails.of(plain))
