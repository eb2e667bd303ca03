"""With another client writing, a plan changes only what it has shown, and its undo restores that or names the keys."""

from collections import Counter
from collections.abc import Callable, Coroutine
from functools import partial
from random import Random
from typing import Any, NamedTuple

from tests.support.clientside.plans import Content, PlanCase, apply_all, batches
from tests.support.selection import slow
from twistedkv.errors import RequestTimeoutError
from twistedkv.keyspace.plans import kinds
from twistedkv.keyspace.plans.executor import PlanExecutor, PlanReceipt, PlanStoppedError
from twistedkv.keyspace.plans.kinds import EVERYTHING, KeySelection, ValueEdit
from twistedkv.keyspace.plans.plan import Plan, PlannedChange
from twistedkv.keyspace.plans.planner import Planner
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.protocols.rpc import Call, Handler

SEEDS = 150
NAMES = (b"1", b"2", b"3", b"4", b"5")
KEYS = tuple(folder + name for folder in (b"a/", b"b/") for name in NAMES)
VALUES = (b"x", b"y", b"")

Planning = Callable[[Planner], Coroutine[Any, Any, Plan]]


class Step(NamedTuple):
    """A key before and after a change."""

    before: Content | None
    after: Content | None


class Round(NamedTuple):
    """A plan that was applied, and what the server has seen it do."""

    plan: Plan
    shown: dict[bytes, Step]
    made: dict[bytes, Step]
    receipt: PlanReceipt
    is_complete: bool


class PropertyTests(PlanCase):
    def setUp(self) -> None:
        super().setUp()
        self.random = Random(0)
        self.leases = [self.grant(), self.grant()]
        self.made: dict[bytes, Step] = {}
        self.seen: Counter[str] = Counter()
        self.is_lost = False
        self.intercept_changes(self.observe)
        self.intercept(methods.TXN, self.disturb)
        self.intercept(methods.RANGE, self.disturb)

    @slow
    def test_plans(self) -> None:
        """Each seed has one plan, its undo and its redo."""
        for seed in range(SEEDS):
            self.random = Random(seed)
            try:
                self.check_seed()
            except AssertionError as error:
                raise AssertionError(f"seed {seed}: {error}") from error
        for case in (
            "stopped",
            "lost",
            "restored",
            "restored with a lease",
            "live-lease",
            "had-lease",
            "changed-since",
        ):
            self.assertGreater(self.seen[case], 2, case)

    def check_seed(self) -> None:
        self.meddle(8)
        then = self.member.store.revision
        self.meddle(5)
        planning, names_keys = self.choose(then)
        live, ended = self.random.random() < 0.5, self.random.random() < 0.3
        last = self.play(planning, live=live, ended=ended)
        for key, step in last.made.items():
            if not live and not names_keys:
                self.assertFalse(any(each and each.lease for each in step), key)
            if step.before and step.after:
                self.assertEqual(step.before.lease, step.after.lease, key)
        for _ in ("undo", "redo"):
            self.meddle(self.random.randrange(4))
            undo = self.play(partial(kinds.plan_undo, receipt=last.receipt))
            self.check_undo(last, undo)
            last = undo

    def choose(self, then: int) -> tuple[Planning, bool]:
        """A kind of plan, and whether it includes keys with leases without being asked."""
        random = self.random
        selection = random.choice([EVERYTHING, KeySelection(random.sample(NAMES, 3))])
        records = [
            KeyValue(key=key, value=random.choice(VALUES), lease=random.choice([0, 0, 0, 1])) for key in KEYS[2:7]
        ]
        random.shuffle(records)
        edits = {key: ValueEdit(random.choice([*VALUES, None])) for key in random.sample(KEYS, 3)}
        editing = partial(kinds.plan_edits, edits=edits)
        plannings: list[Planning] = [
            partial(kinds.plan_revert, prefix=b"a/", revision=then, selection=selection),
            partial(kinds.plan_bring_back, prefix=b"b/", revision=then, selection=selection),
            partial(kinds.plan_copy_over, source=b"a/", target=b"b/", selection=selection),
            partial(kinds.plan_copy, source=b"a/", target=b"b/", selection=selection, moves=False),
            partial(kinds.plan_copy, source=b"b/", target=b"a/", selection=selection, moves=True),
            partial(kinds.plan_delete, prefix=b"a/"),
            partial(kinds.plan_delete, prefix=b""),
            partial(kinds.plan_import, batches=batches(*records)),
            editing,
        ]
        planning = random.choice(plannings)
        return planning, planning is editing

    def play(self, planning: Planning, *, live: bool = False, ended: bool = False) -> Round:
        """Make a plan and apply it. It must do what it has shown, or a part of that and stop."""
        changes: list[PlannedChange] = []
        request_bytes = self.random.choice([0, 60])  # one transaction, or many
        self.made = {}
        planner = self.planner(live=live, ended=ended, on_change=changes.append, request_bytes=request_bytes)
        plan = self.run_now(planning(planner))
        shown = {each.key: Step(_content(each.before), _content(each.after)) for each in changes}
        self.assertEqual((self.made, plan.count), ({}, _count(plan, shown)))
        self.meddle(self.random.randrange(2))
        application = PlanExecutor(self.client, plan)
        applying = self.begin(apply_all(application)).addErrback(lambda failure: failure.trap(PlanStoppedError))
        is_complete = self.successResultOf(applying) is application
        self.is_lost = False
        made = self.made
        self.assertEqual(made, {key: shown.get(key) for key in made})
        self.assertEqual((set(application.receipt.written), application.done), (set(made), _count(plan, made)))
        for key in made:
            self.assertLessEqual(set(plan.partners.get(key, ())), made.keys())
        if is_complete:  # but somebody else may have been quicker to delete a key
            self.assertEqual([key for key, step in shown.items() if key not in made and step.after], [])
        self.seen.update([*plan.omitted, "complete" if is_complete else "stopped"])
        return Round(plan, shown, made, application.receipt, is_complete)

    def check_undo(self, done: Round, undo: Round) -> None:
        for key, step in undo.shown.items():
            self.assertEqual(done.made.get(key), Step(step.after, step.before), key)
        if not done.made:
            return
        named = {key for each in undo.plan.omitted.values() for key in each.keys}
        state = self.state(undo.plan.revision)
        for key, step in done.made.items():
            if key in undo.made:
                self.seen["restored with a lease" if step.before and step.before.lease else "restored"] += 1
            elif key in undo.shown:
                self.assertFalse(undo.is_complete, key)
            elif key not in named:
                self.assertEqual(state.get(key), step.before, key)

    def observe(self, call: Call, service: Handler) -> None:
        """Note what a transaction of the plan changes. Sometimes its response is lost."""
        before = self.state()
        answered = self.member.call("Txn", pb.TxnRequest.FromString(call.message))
        after = self.state()
        self.made |= {key: Step(before.get(key), after.get(key)) for key in KEYS if before.get(key) != after.get(key)}
        self.is_lost = before != after and self.random.random() < 0.2
        self.seen["lost"] += self.is_lost
        if self.is_lost or answered.error:
            call.fail(answered.error or RequestTimeoutError())
        else:
            call.reply(answered.sent[0])

    def disturb(self, call: Call, service: Handler) -> None:
        if self.random.random() < 0.2:
            self.meddle(1)
        service(call)

    def meddle(self, count: int) -> None:
        """Be the other client, which also takes and releases locks, and whose leases end."""
        random = self.random
        for _ in range(count):
            key, dice = random.choice(KEYS), random.random()
            # A key that was created and is deleted again leaves no trace of a transaction whose response was lost.
            if dice < 0.45 or self.is_lost:
                self.put(key, random.choice(VALUES))
            elif dice < 0.7:
                value = self.state().get(key, Content(b"x")).value
                self.put(key, value, random.choice(self.leases))
            elif dice < 0.93:
                self.delete(key)
            else:
                self.revoke(self.leases.pop(0))
                self.leases.append(self.grant())


def _count(plan: Plan, steps: dict[bytes, Step]) -> int:
    """The number of keys. One that moves is counted under its new name."""
    return sum(step.after is not None or key not in plan.partners for key, step in steps.items())


def _content(pair: KeyValue | None) -> Content | None:
    return None if pair is None else Content(pair.value, pair.lease)
