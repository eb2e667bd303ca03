"""A folder is renamed to a folder inside it, or to the one that contains it."""

from tests.support.clientside.plans import Content, PlanCase, apply_all, omitted
from twistedkv.keyspace.plans import kinds
from twistedkv.keyspace.plans.executor import PlanExecutor, PlanStoppedError
from twistedkv.keyspace.plans.kinds import EVERYTHING
from twistedkv.keyspace.plans.plan import OmissionReason, Plan


class NestedRenameTests(PlanCase):
    def rename(self, source: bytes, target: bytes, *, live: bool = False) -> Plan:
        return self.run_now(kinds.plan_copy(self.planner(live=live), source, target, EVERYTHING, moves=True))

    def check(self, plan: Plan, after: dict[bytes, Content], count: int) -> None:
        """The plan, its undo and its redo each move this many keys."""
        for expected in (after, self.state(), after):
            application = self.apply(plan)
            self.assertEqual((self.state(), plan.count, application.done), (expected, count, count))
            plan = self.run_now(kinds.plan_undo(self.planner(), application.receipt))

    def test_both_directions(self) -> None:
        """Each key takes the name that another one leaves, with its own value and lease."""
        self.put(b"n/a", b"1", self.grant())
        self.put(b"n/old/a", b"2", self.grant())
        self.put(b"n/old/old/a", b"2")
        self.put(b"n/z", b"same")
        self.put(b"n/old/z", b"same")
        before = self.state()
        self.check(self.rename(b"n/", b"n/old/", live=True), {b"n/old/" + key[2:]: before[key] for key in before}, 5)
        self.check(self.rename(b"n/old/", b"n/", live=True), before, 5)

    def test_name_that_stays_taken(self) -> None:
        """A key that cannot move does not free its name."""
        for key in (b"n/a", b"n/old/a", b"n/old/old/a"):
            self.put(key)
        plan = self.rename(b"n/old/", b"n/")
        self.assertEqual((plan.count, omitted(plan)), (0, {OmissionReason.EXISTS: [b"n/a", b"n/old/a"]}))

    def test_live_lease(self) -> None:
        """The key ahead of one with a lease moves, and the key behind it stays."""
        self.put(b"n/a", b"1")
        self.put(b"n/n/a", b"2", self.grant())
        self.put(b"n/n/n/a", b"3")
        after = self.state()
        after[b"n/n/n/n/a"] = after.pop(b"n/n/n/a")
        plan = self.rename(b"n/", b"n/n/")
        self.assertEqual(omitted(plan), {OmissionReason.LIVE_LEASE: [b"n/n/a"], OmissionReason.EXISTS: [b"n/n/a"]})
        self.check(plan, after, 1)

    def test_stopped(self) -> None:
        """A rename that stops between two transactions has lost no value, and its undo restores all names."""
        for number in range(100):
            self.put(b"n/%02d" % number, b"new %d" % number)
            self.put(b"n/old/%02d" % number, b"old %d" % number)
        application = PlanExecutor(self.client, self.rename(b"n/", b"n/old/"))
        self.put(b"n/99", b"theirs")
        before = self.state()
        self.failureResultOf(self.begin(apply_all(application)), PlanStoppedError)
        self.assertGreater(application.done, 0)
        self.assertCountEqual(self.state().values(), before.values())
        self.apply(self.run_now(kinds.plan_undo(self.planner(), application.receipt)))
        self.assertEqual(self.state(), before)

    def test_undo_after_a_change(self) -> None:
        """Keys that have moved together stay if one of them was changed since."""
        self.put(b"n/a", b"1")
        self.put(b"n/old/a", b"2")
        receipt = self.apply(self.rename(b"n/", b"n/old/")).receipt
        self.put(b"n/old/a", b"theirs")
        self.assertEqual(self.run_now(kinds.plan_undo(self.planner(), receipt)).count, 0)

    def test_chains_of_different_lengths(self) -> None:
        """No transaction has too many operations, although some keys move alone and others together."""
        for number in range(200):
            self.put(b"q/%03d" % number)
        for number in range(100, 150):
            self.put(b"q/old/%03d" % number, b"old")
        after = {b"q/old/" + key[2:]: content for key, content in self.state().items()}
        self.check(self.rename(b"q/", b"q/old/"), after, 250)
