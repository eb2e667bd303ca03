"""Idioms of the standard library and of other clients either work or are reported."""

import operator
from copy import copy
from functools import partial
from subprocess import CompletedProcess
from typing import Any

from twisted.logger import LogLevel, capturedLogs

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client import Check, CheckResult, Client, Instance, Key

WEB = Instance("web", "10.0.0.5:8080")


class ConventionTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.kv = Client.over(self.channel())

    def test_truth_of_conditions(self) -> None:
        """``first and second`` would drop a condition, and ``if lock.held`` would be true for a lost lock."""
        key = Key("k")
        for condition in key.exists, key.value == "x", key.value, self.kv.lock("job").held:
            self.assertRaises(TypeError, bool, condition)

    def test_pair_is_not_its_value(self) -> None:
        """A pair can be compared with another pair and with None, but not with a string."""
        self.run_now(self.kv.put("k", "on"))
        pair, pairs = self.run_now(self.kv.get("k")), self.run_now(self.kv.get_prefix("k"))
        self.assertRaises(TypeError, operator.eq, pair, b"on")
        self.assertRaises(TypeError, operator.ne, "on", pair)
        self.assertRaises(TypeError, operator.contains, pairs, "k")
        self.assertEqual([(pair == other, pair != other) for other in (*pairs, None)], [(True, False), (False, True)])

    def test_key_and_prefix(self) -> None:
        self.assertRaises(ValueError, self.kv.watch, "a", prefix="b")

    def test_list_of_tags(self) -> None:
        tags: Any = ["v2"]
        self.failureResultOf(self.kv.services("web", tags), TypeError)

    def test_granted_twice(self) -> None:
        """The block of a lease that was already granted deletes all its keys."""
        lease = self.kv.lease(5)
        self.run_now(lease.grant())
        self.run_now(self.kv.put("k", "1", lease))
        lost = self.run_now(lease.__aenter__()).when_lost()
        self.run_now(lease.__aexit__())
        self.assertIsNone(self.run_now(self.kv.get("k")))
        self.assertIs(self.successResultOf(lost), True)

    def test_services_that_a_catalog_has_not_read(self) -> None:
        """A catalog refuses a read before its block, and one of a service that it does not follow."""
        catalog = self.kv.catalog("web")
        self.assertRaises(RuntimeError, catalog.names)
        self.assertRaises(RuntimeError, catalog.instances, "web")
        self.run_now(catalog.__aenter__())
        self.assertRaises(ValueError, catalog.statuses, "db")
        self.run_now(catalog.__aexit__())

    def test_leading_without_a_block(self) -> None:
        """A wait for a campaign that has not begun is logged, and ends if the block begins later."""
        leading = self.kv.leading("boss")
        with capturedLogs() as events:
            waiting = leading.when_leader()
        self.assertEqual([event["log_level"] for event in events], [LogLevel.warn])
        self.run_now(leading.__aenter__())
        self.successResultOf(waiting)
        self.run_now(leading.__aexit__())

    def test_results_of_checks(self) -> None:
        """A check passes in ``run`` exactly if it passes in a registration."""
        passing = [None, True, CheckResult("db", True), CompletedProcess("true", 0)]
        for result in [*passing, False, CheckResult("db", False), CompletedProcess("false", 1)]:

            async def check(result: object = result) -> object:
                return result

            registration = self.run_now(self.kv.register(WEB, check=check).__aenter__())
            self.cluster.advance(1)
            once = Check(partial(copy, result)).run()
            self.assertEqual([bool(once), registration.is_registered], [result in passing] * 2, result)
            self.run_now(registration.__aexit__())
