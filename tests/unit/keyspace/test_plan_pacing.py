"""How a plan is divided, and that making one leaves time for a member's other clients."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.plans import PlanCase, batches
from twistedkv.keyspace.plans import kinds
from twistedkv.keyspace.plans.units import MAX_RUN_BYTES, AtomicUnits
from twistedkv.pb.kv_pb2 import KeyValue


class PartsTests(SynchronousTestCase):
    def test_limits(self) -> None:
        """A transaction is as full as the limits allow, and a unit that exceeds them gets its own."""
        units = AtomicUnits()
        self.assertEqual(units.parts(0, 10), [])
        for size_bytes in (1, 1, 1, 1, 9, 11, 5, 6):
            units.add(bytes(size_bytes))
        self.assertEqual(units.parts(3, 10), [range(3), range(3, 5), range(5, 6), range(6, 7), range(7, 8)])

    def test_runs(self) -> None:
        """The keys that ranges delete are limited, too."""
        units = AtomicUnits()
        for thirds in (1, 1, 0, 1, 4, 1):
            units.add(b"request", [bytes(MAX_RUN_BYTES // 3)] * thirds)
        self.assertEqual(units.parts(100, 1000), [range(3), range(3, 4), range(4, 5), range(5, 6)])


class PauseTests(PlanCase):
    def test_large_yaml(self) -> None:
        """No two large values are parsed in the same turn of the reactor."""
        document = b"".join(b"name%d: %s\n" % (number, b"x" * 100) for number in range(500))
        keys = self.fill(b"a/", 5, document)
        checks: Counter[float] = Counter()  # by time
        planner = self.planner(pause_s=0.1, on_change=lambda change: checks.update([self.cluster.reactor.seconds()]))
        file = batches(*(KeyValue(key=key, value=document + b"[") for key in keys))
        planning = self.begin(kinds.plan_import(planner, file))
        for _ in range(20):
            self.cluster.advance(0.1)
        self.assertEqual((self.successResultOf(planning).warning_count, list(checks.values())), (5, [1] * 5))

    def test_unsorted_file(self) -> None:
        """A file is sorted in slices, with pauses. A key that several slices have is planned once."""
        self.patch(kinds, "_IMPORT_KEYS", 2)
        file = batches(*(KeyValue(key=bytes([key]), value=bytes([key]).upper()) for key in b"dbadcba"))
        planning = self.begin(kinds.plan_import(self.planner(pause_s=1), file))
        self.cluster.advance(0.5)
        self.assertNoResult(planning)
        for _ in range(10):
            self.cluster.advance(1)
        shown = [each.key + each.after.value for each in self.successResultOf(planning).shown if each.after]
        self.assertEqual(shown, [b"aA", b"bB", b"cC", b"dD"])
