"""The parameter ``filter``. tests/system/cli/test_consul_nodes.py compares its results with Consul's."""

import itertools
from urllib.parse import quote

from twisted.trial.unittest import SynchronousTestCase

from tests.support.discovery.registeringagent import PASSING, TTL, RegistrationCase
from twistedkv.agent.http.consul.catalog import filters
from twistedkv.agent.http.consul.catalog.filters import MAX_FILTER_DEPTH, MAX_FILTER_LENGTH, Subject, parse_filter
from twistedkv.agent.http.consul.catalog.records import EncodedElement
from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.scheduling.slices import at_once


class RouteTests(RegistrationCase):
    def setUp(self):
        super().setUp()
        self.register(Tags=["v2", "a\nb"], Meta={"env": "prod", "a-b": "é"}, Check=PASSING)
        self.register(ID="b", Port=81, Address="10.0.0.1", Meta={"env": "test"}, Check=TTL)
        self.register(ID="c", Name="db", Tags=["primary"])

    def filtered(self, target, expression):
        return self.get(f"{target}?filter={quote(expression)}")

    def test_expressions(self):
        for expression, expected in (
            ("Service.Meta.env == prod", "a"),
            ('Service.Meta["a-b"] == "\\u00e9"', "a"),
            ('Service.Meta["a-b"] != `é`', "b"),
            ('"a\\nb" in Service.Tags', "a"),
            ("V2 in Service.Tags", ""),
            ("Service.Tags not contains v2", "b"),
            ("env in Service.Meta and es in Service.Meta.env", "b"),
            ("Service.Tags is not empty", "a"),
            ('Service.Meta["a-b"] is empty', "b"),
            ('Service.Meta["a-b"] is not empty', "a"),
            ('Service.Meta["a-b"] == "\\xc3\\251"', "a"),
            ('Service.Address == ""', "a"),
            ("Service.TaggedAddresses.lan_ipv4.Port == 81", "b"),
            ('Service.Port == "80" or Service.Port == 81 and Service.ID == none', "a"),
            ("(Service.Port == 80 or Service.Port == 81) and not Service.ID == a", "b"),
            ('Service.Kind == "" and Service.Connect.Native == false and Node.Node == n1', "ab"),
            ("Checks.Status == critical", "b"),
            ("Checks.Status != critical", "ab"),
            ("Service.Meta.env matches `(?i)^P\\w+$`", "a"),
            ('Service.Meta.env not matches "ro"', "b"),
            (" ", "ab"),
        ):
            found = self.filtered("health/service/web", expression).json
            self.assertEqual("".join(each["Service"]["ID"] for each in found), expected, expression)

    def test_routes(self):
        self.assertEqual(self.filtered("catalog/services", "ServiceMeta.env == test").json, {"web": []})
        self.assertEqual(self.filtered("catalog/services", "ServiceTags contains primary").json, {"db": ["primary"]})
        for target, expression, count in (
            ("catalog/service/web", "ServicePort == 81", 1),
            ("catalog/nodes", "Node != n1", 0),
            ("health/state/any", "ServiceName == web", 2),
            ("health/node/n1", 'ServiceID == ""', 1),
            ("health/checks/web", "Status == critical", 1),
            ("agent/services", "Service == web", 2),
            ("agent/checks", "v2 in ServiceTags", 1),
        ):
            self.assertEqual(len(self.filtered(target, expression).json), count, target)
        self.assertEqual(list(self.filtered("catalog/node/n1", "Service == db").json["Services"]), ["c"])

    def test_blocking_query_ends_with_an_instance_that_begins_to_match(self):
        target = f"catalog/services?filter={quote('ServiceMeta.env == new')}"
        waiting = self.send(f"{target}&index={self.get(target).index}")
        self.register(Meta={"env": "new"})
        self.assertEqual(self.received(waiting).json, {"web": []})

    def test_invalid_expression_is_rejected_even_without_elements(self):
        for expression in (
            *("x", "Service.ID = a", "Service.ID == 'a'", 'Service.ID == "a', "(Service.ID == a", "Service.ID == a b"),
            *("service.ID == a", "Service.ID.x == a", "Service == a", "Service.Tags == a", '"a" == Service.ID'),
            *("Service.Port == a", "Service.Port matches a", "Service.EnableTagOverride == maybe"),
            *("Service.ID matches `(`", "Service.ID matches `(a)\\1`", 'Service.ID matches "\\d"'),
            *('Service.ID matches "\\ud800"', 'Service.ID == "\\UFFFFFFFF"'),
        ):
            self.assertEqual(self.filtered("health/service/none", expression).status, 400, expression)


class LimitTests(SynchronousTestCase):
    def select(self, expression, *ids):
        elements = [EncodedElement(b'{"ID": "%b"}' % each) for each in ids]
        return parse_filter(expression, Subject.SERVICE).select(elements)

    def test_size_and_depth(self):
        for fitting, beyond in (
            [f"ID == {'a' * (MAX_FILTER_LENGTH - 6 + more)}" for more in (0, 1)],
            [f"{'(' * depth}ID == a{')' * depth}" for depth in (MAX_FILTER_DEPTH, MAX_FILTER_DEPTH + 1)],
            [f"{'not ' * depth}ID == a" for depth in (MAX_FILTER_DEPTH, 1000)],
            [" or ".join(["ID matches `a{1000}`"] * count) for count in (5, 11)],
        ):
            self.assertEqual(at_once(self.select(fitting)), [])
            self.assertRaises(ConsulRequestError, self.select, beyond)

    def test_long_chain_needs_no_deep_stack(self):
        self.assertEqual(len(at_once(self.select("ID==b or " * 450 + "ID==a", b"a"))), 1)

    def test_pattern_does_not_backtrack(self):
        self.assertEqual(at_once(self.select("ID matches `^(a+)+$`", b"a" * 500 + b"!")), [])

    def test_exponential_backtracking_is_an_error(self):
        self.assertRaises(ConsulRequestError, at_once, self.select("ID matches `^(a|aa)+$`", b"a" * 100 + b"!"))

    def test_time_of_matches_adds_up(self):
        """Slow matches end a slice, and too many of them fail, in one element or in one request."""
        self.patch(filters, "thread_time", itertools.count(step=filters.MAX_ELEMENT_MATCH_S / 2).__next__)
        self.assertEqual(len(list(self.select("ID matches b", *[b"a"] * 10))), 10)
        self.assertRaises(ConsulRequestError, at_once, self.select("ID matches b", *[b"a"] * 100))
        self.assertRaises(ConsulRequestError, at_once, self.select(" or ".join(["ID matches b"] * 4), b"a"))

    def test_expensive_element_is_an_error(self):
        self.assertRaises(ConsulRequestError, at_once, self.select("ID matches `[ab]*a[ab]{900}c`", b"a" * 100_000))

    def test_many_elements_take_several_slices_but_only_once(self):
        elements = [EncodedElement(b'{"ID": "%b"}' % (b"a" * 500)) for _ in range(100)]
        expression = parse_filter("ID matches `a{100}b`", Subject.SERVICE)
        self.assertGreater(len(list(expression.select(elements))), 5)
        self.assertEqual(list(expression.select(elements)), [])
