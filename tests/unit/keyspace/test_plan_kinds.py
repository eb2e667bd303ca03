"""What each kind of plan does, and what its undo does."""

import time
import tracemalloc
from collections.abc import AsyncIterator

from tests.support.clientside.plans import Content, PlanCase, apply_all, batches, omitted
from twistedkv.errors import CompactedError
from twistedkv.keyspace.parsing import RecordError
from twistedkv.keyspace.plans import kinds, units
from twistedkv.keyspace.plans.executor import PlanExecutor, PlanStoppedError
from twistedkv.keyspace.plans.kinds import EVERYTHING, ONLY_THE_KEY, KeySelection, ValueEdit
from twistedkv.keyspace.plans.plan import ExpiringKey, OmissionReason, Plan
from twistedkv.keyspace.plans.planner import PlanTooLargeError
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.protocols.rpc import Call, Handler


class KindTests(PlanCase):
    def setUp(self) -> None:
        super().setUp()
        self.put(b"a/changed", b"old")
        self.put(b"a/same", b"same")
        self.then = self.put(b"a/deleted", b"gone")
        self.put(b"a/changed", b"new")
        self.put(b"a/created", b"made")
        self.delete(b"a/deleted")
        self.put(b"b/same", b"other")

    def check(self, plan: Plan, changes: dict[bytes, bytes | None], count: int = 0) -> None:
        """The plan shows and makes these changes, its undo takes them back, and its redo makes them again."""
        before = self.state()
        after = {key: each for key, each in before.items() if key not in changes}
        after |= {key: Content(value) for key, value in changes.items() if value is not None}
        self.assertEqual({each.key: each.after and each.after.value for each in plan.shown}, changes)
        for expected in (after, before, after):
            application = self.apply(plan)
            self.assertEqual((self.state(), application.done), (expected, count or len(changes)))
            plan = self.run_now(kinds.plan_undo(self.planner(), application.receipt))

    def test_revert(self) -> None:
        """A revert changes, creates and deletes."""
        plan = self.run_now(kinds.plan_revert(self.planner(), b"a/", self.then))
        self.assertEqual((plan.same, plan.place), (1, b"a/"))
        self.check(plan, {b"a/changed": b"old", b"a/created": None, b"a/deleted": b"gone"})

    def test_revert_of_chosen_keys(self) -> None:
        """A key has to be named and accepted."""
        selection = KeySelection([b"created", b"changed", b"never"], lambda each: each.key != b"created")
        self.check(self.run_now(kinds.plan_revert(self.planner(), b"a/", self.then, selection)), {b"a/changed": b"old"})

    def test_bring_back(self) -> None:
        """Only missing keys come back."""
        self.check(self.run_now(kinds.plan_bring_back(self.planner(), b"", self.then)), {b"a/deleted": b"gone"})

    def test_copy_over(self) -> None:
        """Keys that the source lacks stay."""
        self.check(self.run_now(kinds.plan_copy_over(self.planner(), b"b/", b"a/")), {b"a/same": b"other"})

    def test_rename(self) -> None:
        """A key whose new name is taken stays."""
        plan = self.run_now(kinds.plan_copy(self.planner(), b"a/", b"b/", EVERYTHING, moves=True))
        self.assertEqual(omitted(plan), {OmissionReason.EXISTS: [b"b/same"]})
        self.check(plan, {b"a/changed": None, b"a/created": None, b"b/changed": b"new", b"b/created": b"made"}, 2)

    def test_copy_of_one_key(self) -> None:
        """Keys that merely begin with its name are not copied."""
        self.put(b"a/same2")
        plan = self.run_now(kinds.plan_copy(self.planner(), b"a/same", b"c", ONLY_THE_KEY, moves=False))
        self.check(plan, {b"c": b"same"})

    def test_delete(self) -> None:
        """A key with a lease stays, although it is between the others."""
        self.put(b"a/lock", lease=self.grant())
        plan = self.run_now(kinds.plan_delete(self.planner(), b"a/"))
        self.assertEqual(omitted(plan), {OmissionReason.LIVE_LEASE: [b"a/lock"]})
        self.check(plan, dict.fromkeys([b"a/changed", b"a/created", b"a/same"]))

    def test_import(self) -> None:
        """A record may be repeated with the same value, also if the records are in a file."""
        self.patch(units, "SPILL_BYTES", 10)
        pairs = [(b"z", b"2"), (b"a/same", b"same"), (b"z", b"2"), (b"a/same", b"same"), (b"b/same", b"")]
        records = [KeyValue(key=key, value=value) for key, value in pairs]
        plan = self.run_now(kinds.plan_import(self.planner(), batches(*records, KeyValue(key=b"t", lease=1))))
        self.assertEqual(omitted(plan), {OmissionReason.HAD_LEASE: [b"t"]})
        self.check(plan, {b"z": b"2", b"b/same": b""})
        other = batches(*records, KeyValue(key=b"z", value=b"1"))
        self.failureResultOf(self.begin(kinds.plan_import(self.planner(), other)), RecordError)

    def test_edits(self) -> None:
        """Edits are saved only over what the user has seen."""
        failure = self.failureResultOf(
            self.begin(kinds.plan_edits(self.planner(), {b"a/same": ValueEdit(b"x", seen=0)}))
        )
        self.assertIsInstance(failure.value, PlanStoppedError)
        edits = {b"a/same": ValueEdit(None), b"new": ValueEdit(b"x", seen=0)}
        self.check(self.run_now(kinds.plan_edits(self.planner(), edits)), {b"a/same": None, b"new": b"x"})

    def test_expiring_keys(self) -> None:
        """Leases are granted only when the plan is applied, one for each end."""
        soon_s, later_s = int(time.monotonic()) + 1000, int(time.monotonic()) + 5000
        self.put(b"w", lease=self.grant())
        ends_s = {b"w": 0, b"x": soon_s, b"y": soon_s, b"z": later_s}
        records = [ExpiringKey(key, b"v", end_s) for key, end_s in ends_s.items()]
        plan = self.run_now(kinds.plan_import(self.planner(live=True), batches(*records)))
        self.assertEqual(len(self.member.answer("LeaseLeases", pb.LeaseLeasesRequest()).leases), 1)
        self.apply(plan)
        w, x, y, z = (self.state()[key].lease for key in ends_s)
        self.assertEqual((w, x), (0, y))
        for lease, ttl_s in ((x, 1000), (z, 5000)):
            granted_s = self.member.answer("LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=lease)).grantedTTL
            self.assertApproximates(granted_s, ttl_s, 500)
        self.assertEqual(self.run_now(kinds.plan_import(self.planner(), batches(*records))).same, 4)

    def test_warnings(self) -> None:
        """A broken value is reported even if it is not among the changes that are shown."""
        keys = self.fill(b"j/", 150, b'{"a": 1}')
        records = [KeyValue(key=key, value=b'{"a": 2' if key == keys[-1] else b'{"a": 2}') for key in keys]
        plan = self.run_now(kinds.plan_import(self.planner(), batches(*records)))
        self.assertEqual((list(plan.warnings), plan.warning_count), (keys[-1:], 1))

    def test_compaction(self) -> None:
        """A compaction after the preview harms neither the plan nor its undo. One after the plan ends the undo."""
        plan = self.run_now(kinds.plan_revert(self.planner(), b"a/", self.then))
        self.put(b"other")
        self.compact()
        receipt = self.apply(plan).receipt
        self.assertEqual(self.run_now(kinds.plan_undo(self.planner(), receipt)).count, 3)
        self.compact()
        self.failureResultOf(self.begin(kinds.plan_undo(self.planner(), receipt)), CompactedError)


class SizeTests(PlanCase):
    def test_folder_is_deleted_at_once_and_read_by_ranges(self) -> None:
        """Thousands of keys take one transaction to delete, and a few requests to plan their return."""
        requests: list[Call] = []

        def count(call: Call, service: Handler) -> None:
            requests.append(call)
            service(call)

        self.intercept(methods.TXN, count)
        self.fill(b"a/", 2500)
        before = self.state()
        plan = self.run_now(kinds.plan_delete(self.planner(), b"a/"))
        receipt = self.apply(plan).receipt
        self.assertEqual((len(plan.parts), self.state()), (1, {}))
        requests.clear()
        undo = self.run_now(kinds.plan_undo(self.planner(), receipt))
        self.assertLess(len(requests), 10)
        self.apply(undo)
        self.assertEqual(self.state(), before)

    def test_deletion_that_is_too_large_for_watchers_is_divided(self) -> None:
        """A deletion whose events would be too large for watchers is divided into parts."""
        self.patch(units, "MAX_RUN_BYTES", 45_000)
        self.fill(b"a/", 2500)
        plan = self.run_now(kinds.plan_delete(self.planner(), b"a/"))
        self.assertEqual((len(plan.parts), self.apply(plan).done, self.state()), (2, 2500, {}))

    def test_limit(self) -> None:
        """The limit counts the keys of runs, the values that are shown, and the names of moves."""
        self.fill(b"many/", 1000, b"")
        self.fill(b"large/", 2, bytes(30_000))
        for planning in (
            kinds.plan_delete(self.planner(limit_bytes=50_000), b"many/"),
            kinds.plan_delete(self.planner(limit_bytes=50_000), b"large/"),
            kinds.plan_copy(self.planner(limit_bytes=300_000), b"many/", b"b/", EVERYTHING, moves=True),
        ):
            self.failureResultOf(self.begin(planning), PlanTooLargeError)

    def test_import_is_not_kept_in_memory(self) -> None:
        """Without a limit, neither the records nor the requests are."""

        async def file() -> AsyncIterator[list[KeyValue]]:
            for number in range(800):
                yield [KeyValue(key=b"%05d" % number, value=b"x" * 50_000)]

        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        plan = self.run_now(kinds.plan_import(self.planner(request_bytes=900_000), file()))
        _, peak_bytes = tracemalloc.get_traced_memory()
        self.assertEqual(plan.count, 800)
        self.assertLess(peak_bytes, 20_000_000)

    def test_no_receipt(self) -> None:
        """The keys are still counted."""
        self.fill(b"a/", 3)
        plan = self.run_now(kinds.plan_copy(self.planner(), b"a/", b"b/", EVERYTHING, moves=False))
        application = self.run_now(apply_all(PlanExecutor(self.client, plan, keeps_receipt=False)))
        self.assertEqual((application.done, application.receipt.written), (3, {}))
