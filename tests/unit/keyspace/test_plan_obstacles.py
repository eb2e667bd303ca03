"""Plans with missing permissions, limits of the server, other clients, and lost responses."""

from collections.abc import Callable

from twisted.internet.defer import Deferred

from tests.support.clientside.plans import Content, PlanCase, apply_all, batches, omitted
from tests.support.selection import slow
from twistedkv.errors import (
    Code,
    LeaderChangedError,
    NoLeaderError,
    NoSpaceError,
    PermissionDeniedError,
    RequestTooLargeError,
    RPCError,
)
from twistedkv.keyspace.consulkeys import ATTRIBUTES
from twistedkv.keyspace.plans import access, kinds
from twistedkv.keyspace.plans.executor import TIMEOUT_S, PlanExecutor, PlanStoppedError, UncertainError
from twistedkv.keyspace.plans.kinds import EVERYTHING, KeySelection, ValueEdit
from twistedkv.keyspace.plans.plan import OmissionReason, Plan
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.keys import prefix_end
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.protocols.rpc import Call, Handler
from twistedkv.state.auth.caller import Caller


def may(kind: Permission.Type, prefix: bytes) -> Permission:
    return Permission(permType=kind, key=prefix, range_end=prefix_end(prefix))


class RefusalTests(PlanCase):
    def setUp(self) -> None:
        super().setUp()
        self.requests = 0

    def restrict(self, *permissions: Permission) -> None:
        """Let the client be a user who may read and write below a/ and z/, and has these permissions."""
        own = [may(Permission.READWRITE, prefix) for prefix in (b"a/", b"z/")]
        self.member.add_user("ann", *own, *permissions)
        self.member.enable_auth()

        def as_ann(call: Call, service: Handler) -> None:
            self.requests += 1
            call.caller = Caller("ann", self.member.applier.auth.revision)
            service(call)

        for method in (methods.TXN, methods.RANGE, methods.RANGE_STREAM, methods.LEASE_TIME_TO_LIVE):
            self.intercept(method, as_ann)

    def plan_import(self, *keys: bytes) -> Plan:
        records = [KeyValue(key=key, value=b"new") for key in keys]
        return self.run_now(kinds.plan_import(self.planner(), batches(*records)))

    def test_import_with_one_forbidden_key(self) -> None:
        """The other 200 are shown and written, wherever the key is, and whichever permission is missing."""
        self.restrict(may(Permission.READ, b"read"), may(Permission.WRITE, b"write"))
        for key in (b"0", b"m", b"read", b"write", b"zz"):
            keys = [b"%s/%s%d" % (folder, key, number) for folder in (b"a", b"z") for number in range(100)]
            self.requests = 0
            plan = self.plan_import(*keys, key)
            self.assertLess(self.requests, 25)
            self.assertEqual((plan.count, omitted(plan)), (200, {OmissionReason.FORBIDDEN: [key]}))
            self.assertEqual(self.apply(plan).done, 200)

    def test_import_without_the_permission_for_flags(self) -> None:
        """Flags that cannot be written count like any other forbidden key, so the command does not report success."""
        self.restrict()
        plan = self.plan_import(b"a/1", ATTRIBUTES + b"a/1")
        self.assertEqual((plan.count, omitted(plan)), (1, {OmissionReason.FORBIDDEN: [ATTRIBUTES + b"a/1"]}))

    def test_permitted_import_takes_few_requests(self) -> None:
        """The span of the keys is tried as a whole."""
        self.restrict()
        self.assertEqual(self.plan_import(*(b"a/%d" % number for number in range(1500))).count, 1500)
        self.assertLess(self.requests, 10)

    def test_too_many_forbidden_keys(self) -> None:
        """The search ends, so that the audit log is not flooded."""
        self.patch(access, "MAX_FORBIDDEN", 5)
        self.fill(b"read/", 500)
        self.restrict(may(Permission.READ, b"read"))
        failure = self.failureResultOf(self.begin(kinds.plan_delete(self.planner(), b"read/")), RPCError)
        self.assertEqual(failure.value.code, PermissionDeniedError.code)
        self.assertIn("read/00000", str(failure.value))
        self.assertLess(self.requests, 30)

    def test_move_needs_both_names(self) -> None:
        """A key stays if its old or its new name must not be written."""
        for name in (b"1", b"2", b"3"):
            self.put(b"m/" + name)
        writable = [may(Permission.WRITE, each) for each in (b"m/1", b"m/2", b"n/2", b"n/3")]
        self.restrict(may(Permission.READ, b"m/"), may(Permission.READ, b"n/"), *writable)
        plan = self.run_now(kinds.plan_copy(self.planner(), b"m/", b"n/", EVERYTHING, moves=True))
        self.assertEqual(omitted(plan), {OmissionReason.FORBIDDEN: [b"m/1", b"m/3"]})
        self.apply(plan)
        self.assertEqual(list(self.state()), [b"m/1", b"m/3", b"n/2"])

    def test_named_keys_that_must_not_be_read_are_omitted(self) -> None:
        """Named keys that the user may not read are left out, whether they are sources or targets."""
        self.put(b"m/2")
        self.put(b"m/4")
        targets = [may(Permission.READWRITE, each) for each in (b"n/2", b"n/4")]
        self.restrict(may(Permission.READ, b"m/2"), *targets)
        plan = self.run_now(kinds.plan_copy_over(self.planner(), b"m/", b"n/", KeySelection([b"1", b"2", b"3", b"4"])))
        self.assertEqual((plan.count, omitted(plan)), (1, {OmissionReason.FORBIDDEN: [b"n/1", b"n/3", b"m/4"]}))

    def test_delete_around_a_forbidden_key(self) -> None:
        """No range is deleted for which the permission is missing."""
        for key in (b"m/1", b"m/2", b"m/3"):
            self.put(key)
        self.restrict(may(Permission.READ, b"m/"), may(Permission.WRITE, b"m/1"), may(Permission.WRITE, b"m/3"))
        self.apply(self.run_now(kinds.plan_delete(self.planner(), b"m/")))
        self.assertEqual(list(self.state()), [b"m/2"])

    def test_lease_of_a_forbidden_key(self) -> None:
        """To attach a key to a lease needs the permission for the lease's other keys."""
        edits = {}
        for other in (b"read", b"secret", b"z/own"):
            lease = self.grant()
            self.put(other, lease=lease)
            edits[b"a/" + other] = ValueEdit(b"v", lease=lease)
        self.restrict(may(Permission.READ, b"read"))
        plan = self.run_now(kinds.plan_edits(self.planner(), edits))
        self.assertEqual(
            (self.apply(plan).done, omitted(plan)), (1, {OmissionReason.FORBIDDEN: [b"a/read", b"a/secret"]})
        )

    def test_full_quota(self) -> None:
        """A plan that only deletes is still made and applied."""
        then = self.put(b"other")
        self.fill(b"a/", 300)
        self.fill(b"b/", 300)
        alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=self.member.member_id, alarm=pb.NOSPACE)
        self.member.answer("Alarm", alarm)
        self.assertIsNotNone(self.member.call("Put", pb.PutRequest(key=b"k")).error)
        self.apply(self.run_now(kinds.plan_revert(self.planner(), b"a/", then)))
        self.apply(self.run_now(kinds.plan_delete(self.planner(), b"b/")))
        self.assertEqual(list(self.state()), [b"other"])

    def test_quota_is_reached(self) -> None:
        """A transaction that etcd applies although it answers with the error is counted, and can be undone."""
        fates = [True, False]

        def exceed(call: Call, service: Handler) -> None:
            if not fates:
                service(call)
                return
            if fates.pop(0):
                self.member.answer("Txn", pb.TxnRequest.FromString(call.message))
            raise NoSpaceError

        self.intercept_changes(exceed)
        application = PlanExecutor(self.client, self.plan_import(*(b"%d" % number for number in range(200))))
        self.failureResultOf(self.begin(apply_all(application)), NoSpaceError)
        self.assertEqual((application.done, len(self.state())), (128, 128))
        self.apply(self.run_now(kinds.plan_undo(self.planner(), application.receipt)))
        self.assertEqual(self.state(), {})

    def test_small_limit_for_requests(self) -> None:
        """A limit that the planner was not told is found, and the values that exceed it are left out."""

        def limit(call: Call, service: Handler) -> None:
            if len(call.message) > 10_000:
                raise RequestTooLargeError
            service(call)

        self.intercept(methods.TXN, limit)
        records = [KeyValue(key=b"%d" % size, value=bytes(size)) for size in (10, 6000, 7000, 9900, 10_001, 2_000_000)]
        plan = self.run_now(kinds.plan_import(self.planner(), batches(*records)))
        self.assertEqual(
            (self.apply(plan).done, omitted(plan)), (4, {OmissionReason.TOO_LARGE: [b"10001", b"2000000"]})
        )


class MessageTests(PlanCase):
    def setUp(self) -> None:
        super().setUp()
        self.sent: list[tuple[bytes, int]] = []

        def limit(call: Call, service: Handler) -> None:
            if len(call.message) > 10_000:
                raise RequestTooLargeError
            request = pb.TxnRequest.FromString(call.message)
            if request.compare and request.success:
                self.sent.append((request.message, request.continues))
            service(call)

        self.intercept(methods.TXN, limit)

    def import_values(self, sizes: list[int], message: bytes) -> Deferred[PlanExecutor]:
        self.sent.clear()
        records = [KeyValue(key=b"%d" % at, value=b"%*d" % (size, len(message))) for at, size in enumerate(sizes)]
        plan = self.run_now(kinds.plan_import(self.planner(), batches(*records)))
        return self.begin(apply_all(PlanExecutor(self.client, plan, message=message)))

    def test_transactions_are_linked(self) -> None:
        """Each transaction has room for the message, and the later ones name the first, also without a message."""
        for message in (b"", b"m" * 1000):
            first = self.member.store.revision + 1
            self.successResultOf(self.import_values([4800] * 4, message))
            self.assertEqual(self.sent, [(message, 0), *[(message, first)] * 3])

    def test_no_room_beside_a_value(self) -> None:
        """If a value fits only without the message, the plan is refused before its first transaction."""
        self.failureResultOf(self.import_values([6000, 9900], b"m" * 200), RPCError)
        self.assertEqual(self.state(), {})
        self.assertEqual(self.successResultOf(self.import_values([6000, 9900], b"m")).done, 2)


class StopTests(PlanCase):
    def stop_of(self, plan: Plan) -> str:
        return str(self.failureResultOf(self.begin(apply_all(PlanExecutor(self.client, plan))), PlanStoppedError).value)

    def test_changed_key(self) -> None:
        """The stop names it, and says how many keys were changed before."""
        self.fill(b"a/", 200)
        plan = self.run_now(kinds.plan_copy(self.planner(), b"a/", b"b/", EVERYTHING, moves=False))
        self.put(b"b/00150")
        self.assertRegex(self.stop_of(plan), "128 of 200 .*b/00150")

    def test_new_key_in_a_folder_that_is_deleted(self) -> None:
        """The stop names it, also after a compaction, and with its control characters escaped."""
        self.fill(b"a/", 3)
        plan = self.run_now(kinds.plan_delete(self.planner(), b"a/"))
        self.put(b"a/00001\x1b")
        self.compact()
        self.assertIn("a/00001\\x1b", self.stop_of(plan))
        self.assertEqual(len(self.state()), 4)

    def test_ended_lease(self) -> None:
        """The stop names the key that would have got it."""
        lease = self.grant()
        plan = self.run_now(
            kinds.plan_edits(self.planner(), {b"a": ValueEdit(b"v"), b"lock": ValueEdit(b"v", lease=lease)})
        )
        self.revoke(lease)
        self.assertRegex(self.stop_of(plan), "lease of lock")

    def test_lock_that_was_released_after_the_preview(self) -> None:
        """The plan has not deleted it, so the undo does not bring it back."""
        lease = self.grant()
        self.put(b"a/held", lease=lease)
        self.put(b"a/released", lease=lease)
        plan = self.run_now(kinds.plan_delete(self.planner(live=True), b"a/"))
        self.delete(b"a/released")
        self.apply(self.run_now(kinds.plan_undo(self.planner(), self.apply(plan).receipt)))
        self.assertEqual(self.state(), {b"a/held": Content(b"v", lease)})


class LostResponseTests(PlanCase):
    """The first transaction that copies 200 keys fails with an error that does not say whether it was applied."""

    def setUp(self) -> None:
        super().setUp()
        self.fates: list[Callable[[pb.TxnRequest], object]] = []  # of the next transactions, before they fail
        self.late: list[pb.TxnRequest] = []  # applied just before the next transaction
        self.is_down = False
        self.intercept_changes(self.lose)
        self.intercept(methods.TXN, self.refuse_if_down)
        self.fill(b"a/", 200)
        self.before = self.state()
        self.plan = self.run_now(kinds.plan_copy(self.planner(), b"a/", b"b/", EVERYTHING, moves=False))

    def lose(self, call: Call, service: Handler) -> None:
        if self.fates:
            self.fates.pop(0)(pb.TxnRequest.FromString(call.message))
            raise LeaderChangedError
        while self.late:
            self.commit(self.late.pop())
        service(call)

    def refuse_if_down(self, call: Call, service: Handler) -> None:
        if self.is_down:
            raise NoLeaderError
        service(call)

    def commit(self, request: pb.TxnRequest) -> None:
        self.member.answer("Txn", request)

    def commit_and_fail(self, request: pb.TxnRequest) -> None:
        self.commit(request)
        self.is_down = True

    def check_undo(self, application: PlanExecutor) -> None:
        self.apply(self.run_now(kinds.plan_undo(self.planner(), application.receipt)))
        self.assertEqual(self.state(), self.before)

    @slow
    def test_each_fate(self) -> None:
        """Whether it was applied, dropped or delayed, it takes effect once, and the plan goes on."""
        deletion = self.run_now(kinds.plan_delete(self.planner(), b"a/"))
        for fate in (self.commit, lambda request: None, self.late.append):
            for plan in (self.plan, deletion):
                self.fates.append(fate)
                revision = self.member.store.revision
                application = self.apply(plan)
                self.assertEqual((application.done, self.member.store.revision), (200, revision + len(plan.parts)))
                self.check_undo(application)
            deletion = self.run_now(kinds.plan_delete(self.planner(), b"a/"))

    def test_dropped_and_overtaken(self) -> None:
        """Another client's write is not taken for the plan's."""
        self.fates.append(lambda request: self.put(b"b/00000"))
        application = PlanExecutor(self.client, self.plan)
        self.failureResultOf(self.begin(apply_all(application)), PlanStoppedError)
        self.assertEqual((application.done, application.receipt.written), (0, {}))

    def test_short_outage(self) -> None:
        """The plan waits for the cluster."""
        self.fates.append(self.commit_and_fail)
        applying = self.begin(apply_all(PlanExecutor(self.client, self.plan)))
        self.cluster.advance(12)
        self.is_down = False
        self.cluster.advance(6)
        self.assertEqual(self.successResultOf(applying).done, 200)

    def test_long_outage(self) -> None:
        """The error says what is not known, and an undo covers those keys."""
        self.fates.append(self.commit_and_fail)
        application = PlanExecutor(self.client, self.plan)
        applying = self.begin(apply_all(application))
        self.cluster.advance(TIMEOUT_S + 10)
        error = self.failureResultOf(applying, UncertainError).value
        self.assertEqual(error.code, Code.UNAVAILABLE)
        self.assertRegex(str(error), "0 of 200 .*128")
        self.is_down = False
        self.check_undo(application)
