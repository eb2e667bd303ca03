"""Requests on keys: what is refused before it is proposed, and each rule of carrying out.

Random requests against a model are in ``tests/unit/storage/mvcc/test_store.py``; here is one test a rule. What is said
of etcd was observed on 3.5.1.
"""

from twisted.trial.unittest import SynchronousTestCase

import twistedkv.state.txn as txn_module
from tests.support.storage.steps import answered
from tests.unit.storage.world import World
from twistedkv.errors import (
    CompactedError,
    DuplicateKeyError,
    EmptyKeyError,
    FutureRevisionError,
    InvalidSortOptionError,
    KeyNotFoundError,
    KVError,
    LeaseNotFoundError,
    LeaseProvidedError,
    RPCError,
    TooManyOpsError,
    ValueProvidedError,
)
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from twistedkv.state.lease import Lessor, StoredLease
from twistedkv.state.operations import (
    Transaction,
    check_delete,
    check_lengths,
    check_message,
    check_put,
    check_range,
    check_txn,
    is_read_only,
    is_serializable,
    put_cost,
    txn_cost,
)
from twistedkv.state.responses import SMALL_BYTES
from twistedkv.state.txn import RequestExecutor, ranges_read
from twistedkv.storage.backend import pack
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store
from twistedkv.storage.origins import MAX_MESSAGE_BYTES

MAX_OPS = 128


def put(key: bytes, value: bytes = b"v", **fields: object) -> RequestOp:
    """A put as an operation."""
    return RequestOp(request_put=PutRequest(key=key, value=value, **fields))  # type: ignore[arg-type]


def delete(key: bytes, range_end: bytes = b"", **fields: object) -> RequestOp:
    """A delete as an operation."""
    return RequestOp(request_delete_range=DeleteRangeRequest(key=key, range_end=range_end, **fields))  # type: ignore[arg-type]


def get(key: bytes, range_end: bytes = b"", **fields: object) -> RequestOp:
    """A range as an operation."""
    return RequestOp(request_range=RangeRequest(key=key, range_end=range_end, **fields))  # type: ignore[arg-type]


def txn(*success: RequestOp, orelse: tuple[RequestOp, ...] = (), when: tuple[Compare, ...] = ()) -> Transaction:
    """A transaction."""
    return Transaction.of(TxnRequest(compare=when, success=success, failure=orelse))


def nested(*success: RequestOp, orelse: tuple[RequestOp, ...] = (), when: tuple[Compare, ...] = ()) -> RequestOp:
    """A transaction as an operation."""
    return RequestOp(request_txn=TxnRequest(compare=when, success=success, failure=orelse))


class CheckTests(SynchronousTestCase):
    """Checks before a request is proposed."""

    def test_range(self) -> None:
        """The key is required, and unknown sort orders and targets are refused."""
        check_range(RangeRequest(key=b"a", sort_order=RangeRequest.DESCEND, sort_target=RangeRequest.VALUE))
        self.assertRaises(EmptyKeyError, check_range, RangeRequest(range_end=b"a"))
        for target in (-1, 5):
            self.assertRaises(InvalidSortOptionError, check_range, RangeRequest(key=b"a", sort_target=target))  # type: ignore[arg-type]
        for order in (-1, 3):
            self.assertRaises(InvalidSortOptionError, check_range, RangeRequest(key=b"a", sort_order=order))  # type: ignore[arg-type]

    def test_put(self) -> None:
        """The key is required; ignore_value with a value and ignore_lease with a lease are refused."""
        check_put(PutRequest(key=b"a", value=b"v", ignore_lease=True))
        check_put(PutRequest(key=b"a", lease=1, ignore_value=True))
        for error, request in (
            (EmptyKeyError, PutRequest(value=b"v")),
            (ValueProvidedError, PutRequest(key=b"a", value=b"v", ignore_value=True)),
            (LeaseProvidedError, PutRequest(key=b"a", lease=1, ignore_lease=True)),
        ):
            self.assertRaises(error, check_put, request)

    def test_delete(self) -> None:
        """The key is required."""
        check_delete(DeleteRangeRequest(key=b"a"))
        self.assertRaises(EmptyKeyError, check_delete, DeleteRangeRequest(range_end=b"a"))

    def test_message(self) -> None:
        """A message is UTF-8 text of a limited size."""
        check_message(b"x" * MAX_MESSAGE_BYTES)
        for message in (b"x" * (MAX_MESSAGE_BYTES + 1), b"\xff"):
            self.assertRaises(RPCError, check_message, message)

    def test_number_of_operations(self) -> None:
        """Limits: the longest list counts; a nested transaction gets what its parent leaves."""
        compare = Compare(key=b"a")
        check_txn(txn(*[get(b"a")] * MAX_OPS, orelse=(get(b"a"),) * MAX_OPS, when=(compare,) * MAX_OPS), MAX_OPS)
        check_txn(txn(nested(*[get(b"a")] * (MAX_OPS - 1))), MAX_OPS)
        for request in (
            txn(*[get(b"a")] * (MAX_OPS + 1)),
            txn(orelse=(get(b"a"),) * (MAX_OPS + 1)),
            txn(when=(compare,) * (MAX_OPS + 1)),
            txn(nested(*[get(b"a")] * MAX_OPS)),
            txn(orelse=(nested(orelse=(get(b"a"),) * MAX_OPS),)),
        ):
            self.assertRaises(TooManyOpsError, check_txn, request, MAX_OPS)

    def test_operations_are_checked_as_alone(self) -> None:
        """Validation: compares need a key, and every operation must be valid on its own and not empty."""
        check_txn(txn(put(b"a"), delete(b"b"), get(b"a"), when=(Compare(key=b"a"),)), MAX_OPS)
        for error, operation in (
            (EmptyKeyError, get(b"")),
            (EmptyKeyError, put(b"")),
            (EmptyKeyError, delete(b"")),
            (EmptyKeyError, nested(when=(Compare(),))),
            (KeyNotFoundError, RequestOp()),
        ):
            self.assertRaises(error, check_txn, txn(operation), MAX_OPS)
            self.assertRaises(error, check_txn, txn(orelse=(operation,)), MAX_OPS)

    def test_accepted_overlaps(self) -> None:
        """Duplicate rule: repeated keys that etcd accepts."""
        for request in (
            txn(put(b"a"), put(b"b"), delete(b"c")),
            txn(put(b"a"), orelse=(put(b"a"),)),
            txn(delete(b"a", b"c"), delete(b"b")),
            txn(put(b"a"), get(b"a"), delete(b"b", b"c")),
            txn(put(b"c"), delete(b"a", b"c")),
            txn(nested(put(b"a"), orelse=(put(b"a"),))),
            txn(nested(put(b"a")), nested(delete(b"a"))),
            txn(put(b"b"), delete(b"c", b"a")),
            txn(put(b"b"), delete(b"a", b"\0")),
            txn(nested(delete(b"a", b"\0")), put(b"b")),
        ):
            check_txn(request, MAX_OPS)

    def test_duplicate_keys(self) -> None:
        """Duplicate rule: a key put twice, or put and deleted, on one path across all levels is refused."""
        for operations in (
            (put(b"a"), put(b"a")),
            (put(b"b"), delete(b"a", b"c")),
            (delete(b"a"), put(b"a")),
            (nested(put(b"a")), put(b"a")),
            (nested(orelse=(put(b"a"),)), put(b"a")),
            (nested(put(b"a")), nested(put(b"a"))),
            (nested(put(b"a")), nested(orelse=(put(b"a"),))),
            (nested(put(b"a")), delete(b"a")),
            (nested(orelse=(put(b"a"),)), delete(b"a")),
            (nested(delete(b"a")), put(b"a")),
            (nested(orelse=(delete(b"a"),)), put(b"a")),
            (nested(delete(b"a")), nested(put(b"a"))),
            (nested(nested(put(b"a"), put(b"a"))),),
        ):
            self.assertRaises(DuplicateKeyError, check_txn, txn(*operations), MAX_OPS)
            self.assertRaises(DuplicateKeyError, check_txn, txn(orelse=operations), MAX_OPS)


class FactTests(SynchronousTestCase):
    """Properties of a request that do not depend on the store."""

    def test_read_only(self) -> None:
        """Read-only txn: only ranges, at every depth."""
        for request in (txn(), txn(get(b"a"), orelse=(get(b"b"),)), txn(nested(get(b"a")))):
            self.assertTrue(is_read_only(request))
        for operation in (put(b"a"), delete(b"a"), nested(orelse=(put(b"a"),)), RequestOp()):
            self.assertFalse(is_read_only(txn(get(b"a"), operation)))
            self.assertFalse(is_read_only(txn(orelse=(operation,))))

    def test_serializable(self) -> None:
        """Read-only txn: linearizable unless all ranges are serializable."""
        local = get(b"a", serializable=True)
        for request in (txn(), txn(local, orelse=(local,)), txn(nested(local))):
            self.assertTrue(is_serializable(request))
        for request in (txn(local, get(b"a")), txn(orelse=(get(b"a"),)), txn(nested(orelse=(get(b"a"),)))):
            self.assertFalse(is_serializable(request))

    def test_cost(self) -> None:
        """Quota: 256 bytes plus key and value for each put of the larger branch; ranges and deletes cost nothing."""
        self.assertEqual(put_cost(PutRequest(key=b"ab", value=b"cde")), 261)
        request = txn(put(b"a", b""), get(b"a"), delete(b"a"), orelse=(put(b"a", b""), nested(put(b"b", b""))))
        self.assertEqual(txn_cost(request), 2 * 257)
        self.assertEqual(txn_cost(txn(get(b"a"), delete(b"a"))), 0)


class AtOnce:
    """An executor whose methods return complete results."""

    def __init__(self, executor: RequestExecutor) -> None:
        self._executor = executor

    def __getattr__(self, name: str):
        found = getattr(self._executor, name)
        return (lambda request: answered(found(request))) if callable(found) else found


class ExecutorCase(SynchronousTestCase):
    """A store with the keys a (revision 2, lease 7) and b (3, and 4)."""

    def setUp(self) -> None:
        self.store = Store(KeyIndex(1 << 20))
        self.lessor = Lessor(1, [StoredLease(7, 60), StoredLease(8, 60)])
        self.executor = AtOnce(RequestExecutor(self.store, self.lessor))
        for key, value, lease in ((b"a", b"1", 7), (b"b", b"2", 0), (b"b", b"3", 0)):
            self.executor.put(PutRequest(key=key, value=value, lease=lease))

    def run_txn(self, request: Transaction) -> TxnResponse:
        """Execute a transaction."""
        return TxnResponse.FromString(self.executor.txn(request).body)

    def assert_refused(self, error: type[KVError], request: Transaction) -> None:
        """A transaction is refused and changes nothing."""
        before = self.store.revision, len(self.store.batch.rows)
        self.assertRaises(error, self.executor.txn, request)
        self.assertEqual((self.store.revision, len(self.store.batch.rows)), before)
        self.assertFalse(self.store.changed)


class PutDeleteTests(ExecutorCase):
    """Put and delete."""

    def test_revisions_in_headers(self) -> None:
        """header.revision: new after a put, and after a delete that deleted something; otherwise the current one."""
        self.assertEqual(self.executor.put(PutRequest(key=b"x")).revision, 5)
        self.assertEqual(self.executor.delete(DeleteRangeRequest(key=b"x")).revision, 6)
        nothing = self.executor.delete(DeleteRangeRequest(key=b"x", prev_kv=True))
        self.assertEqual((nothing.revision, nothing.body), (6, b""))
        self.assertEqual(self.executor.range(RangeRequest(key=b"a", count_only=True)).revision, 6)

    def test_ignore_value_and_lease(self) -> None:
        """ignore_value keeps the value, ignore_lease the lease; both are refused if the key does not exist."""
        self.executor.put(PutRequest(key=b"a", ignore_value=True, lease=8))
        self.executor.put(PutRequest(key=b"a", value=b"new", ignore_lease=True))
        pair = KeyValue.FromString(self.store.index.get(b"a") or b"")
        self.assertEqual((pair.value, pair.lease, pair.version), (b"new", 8, 3))
        for request in (PutRequest(key=b"x", ignore_value=True), PutRequest(key=b"x", ignore_lease=True)):
            self.assertRaises(KeyNotFoundError, self.executor.put, request)
            self.assertFalse(self.store.changed)

    def test_leases(self) -> None:
        """An unknown lease is refused first; a put moves the key to the new lease; a delete detaches it."""
        unknown = PutRequest(key=b"x", lease=9, ignore_value=True)
        self.assertRaises(LeaseNotFoundError, self.executor.put, unknown)
        self.assertEqual(self.lessor.keys(7), {b"a"})
        self.executor.put(PutRequest(key=b"a", lease=7))
        self.assertEqual(self.lessor.keys(7), {b"a"})
        self.executor.put(PutRequest(key=b"a", lease=8))
        self.assertEqual((self.lessor.keys(7), self.lessor.keys(8)), (frozenset(), {b"a"}))
        self.executor.put(PutRequest(key=b"a"))
        self.assertEqual(self.lessor.keys(8), frozenset())
        self.executor.put(PutRequest(key=b"b", lease=8))
        self.executor.delete(DeleteRangeRequest(key=b"a", range_end=b"\0"))
        self.assertEqual(self.lessor.keys(8), frozenset())
        self.lessor.detach(99, b"a")  # of a lease that is gone

    def test_previous_pairs(self) -> None:
        """prev_kv: the complete old pair including its lease; missing for a new key."""
        done = self.executor.put(PutRequest(key=b"a", prev_kv=True))
        previous = PutResponse.FromString(done.body).prev_kv
        self.assertEqual(
            previous, KeyValue(key=b"a", value=b"1", create_revision=2, mod_revision=2, version=1, lease=7)
        )
        self.assertEqual(self.executor.put(PutRequest(key=b"x", prev_kv=True)).body, b"")
        gone = DeleteRangeResponse.FromString(
            self.executor.delete(DeleteRangeRequest(key=b"a", range_end=b"c", prev_kv=True)).body
        )
        self.assertEqual((gone.deleted, [pair.key for pair in gone.prev_kvs]), (2, [b"a", b"b"]))


class CompareTests(ExecutorCase):
    """Compares."""

    def holds(self, *compares: Compare) -> bool:
        """Whether a transaction takes its success branch."""
        return self.run_txn(txn(when=compares)).succeeded

    def test_results(self) -> None:
        """Results: every target of key b (version 2, create 3, mod 4, value 3, lease 0) with every operator."""
        for field, target, have, more in (
            ("version", Compare.VERSION, 2, 3),
            ("create_revision", Compare.CREATE, 3, 4),
            ("mod_revision", Compare.MOD, 4, 5),
            ("value", Compare.VALUE, b"3", b"30"),
            ("lease", Compare.LEASE, 0, 1),
        ):
            for result, on_equal, on_more in (
                (Compare.EQUAL, True, False),
                (Compare.NOT_EQUAL, False, True),
                (Compare.GREATER, False, False),
                (Compare.LESS, False, True),
            ):
                for given_value, expected in ((have, on_equal), (more, on_more)):
                    compare = Compare(key=b"b", target=target, result=result, **{field: given_value})  # type: ignore[arg-type]
                    self.assertEqual(self.holds(compare), expected, compare)

    def test_all_pairs_must_match(self) -> None:
        """Compare: all compares must succeed, for every key in their range; no compares means success."""
        first = Compare(key=b"a", target=Compare.VERSION, version=1)
        second = Compare(key=b"b", target=Compare.VERSION, version=2)
        self.assertTrue(self.holds())
        self.assertTrue(self.holds(first, second))
        self.assertFalse(self.holds(first, Compare(key=b"b", target=Compare.VERSION, version=1)))
        self.assertFalse(self.holds(Compare(key=b"a", range_end=b"c", target=Compare.VERSION, version=1)))
        above = Compare(key=b"a", range_end=b"\0", target=Compare.VERSION, result=Compare.GREATER, version=0)
        self.assertTrue(self.holds(above))

    def test_missing_key(self) -> None:
        """For a missing key every target is zero, except that value compares always fail, even NOT_EQUAL."""
        for target in (Compare.VERSION, Compare.CREATE, Compare.MOD, Compare.LEASE):
            self.assertTrue(self.holds(Compare(key=b"x", target=target)))
            self.assertFalse(self.holds(Compare(key=b"x", target=target, result=Compare.NOT_EQUAL)))
        for result in (Compare.EQUAL, Compare.NOT_EQUAL):
            self.assertFalse(self.holds(Compare(key=b"x", target=Compare.VALUE, result=result, value=b"v")))

    def test_operand_of_another_target(self) -> None:
        """Union mismatch: an operand for another target counts as zero or empty."""
        self.assertFalse(self.holds(Compare(key=b"b", target=Compare.VERSION, mod_revision=2)))
        self.assertTrue(self.holds(Compare(key=b"b", target=Compare.LEASE, version=2)))
        self.assertTrue(self.holds(Compare(key=b"b", target=Compare.VALUE, result=Compare.GREATER, version=2)))

    def test_unknown_numbers(self) -> None:
        """An unknown target equals everything, and an unknown operator always succeeds."""
        self.assertTrue(self.holds(Compare(key=b"b", target=9)))  # type: ignore[arg-type]
        self.assertFalse(self.holds(Compare(key=b"b", target=9, result=Compare.GREATER)))  # type: ignore[arg-type]
        self.assertTrue(self.holds(Compare(key=b"b", result=9)))  # type: ignore[arg-type]


class TxnTests(ExecutorCase):
    """Execution."""

    def test_responses_and_headers(self) -> None:
        """Header of nested ops: only the revision, increased by the first change; empty for a nested txn."""
        response = self.run_txn(
            txn(get(b"a"), delete(b"x"), put(b"c", prev_kv=True), get(b"c"), nested(delete(b"c")), delete(b"x"))
        )
        self.assertTrue(response.succeeded)
        read, nothing, written, read_again, inner, nothing_again = response.responses
        self.assertEqual(read.response_range.header.revision, 4)
        self.assertEqual(nothing.response_delete_range.header.revision, 4)
        self.assertEqual(written.response_put.header.revision, 5)
        self.assertEqual(read_again.response_range.header.revision, 5)
        self.assertEqual(read_again.response_range.kvs[0].mod_revision, 5)  # in a txn, earlier ops are seen
        self.assertTrue(inner.response_txn.HasField("header"))
        self.assertEqual(inner.response_txn.header.ByteSize(), 0)
        self.assertEqual(inner.response_txn.responses[0].response_delete_range.deleted, 1)
        self.assertEqual(nothing_again.response_delete_range.header.revision, 5)
        self.assertEqual(self.store.revision, 5)

    def test_read_only_changes_nothing(self) -> None:
        """No-op: a transaction without changes returns the current revision."""
        self.assertEqual(self.executor.txn(txn(get(b"a"), delete(b"x"))).revision, 4)

    def test_compares_use_the_state_before(self) -> None:
        """Evaluation: all compares, even nested ones, are evaluated before the first operation runs."""
        absent = Compare(key=b"x", target=Compare.VERSION, version=0)
        response = self.run_txn(txn(put(b"x"), nested(put(b"y"), orelse=(put(b"z"),), when=(absent,))))
        self.assertTrue(response.responses[1].response_txn.succeeded)
        self.assertEqual([key for key in self.store.index if key >= b"x"], [b"x", b"y"])

    def test_other_branch(self) -> None:
        """If a compare fails, the failure branch runs; nested transactions choose their branches independently."""
        never = Compare(key=b"x", target=Compare.VERSION, version=1)
        request = txn(
            put(b"x"), when=(never,), orelse=(nested(put(b"y"), when=(never,), orelse=(put(b"z"),)), nested(put(b"w")))
        )
        response = self.run_txn(request)
        self.assertFalse(response.succeeded)
        self.assertEqual([each.response_txn.succeeded for each in response.responses], [False, True])
        self.assertEqual([key for key in self.store.index if key >= b"w"], [b"w", b"z"])

    def test_failed_checks_abort_all(self) -> None:
        """Checks: leases, keys and revisions on the chosen path are checked before anything runs."""
        self.store.compact(3)
        for error, operation in (
            (LeaseNotFoundError, put(b"b", lease=9)),
            (KeyNotFoundError, put(b"y", ignore_value=True, value=b"")),
            (KeyNotFoundError, put(b"y", ignore_lease=True, lease=9)),
            (FutureRevisionError, get(b"a", revision=5)),
            (CompactedError, get(b"a", revision=2)),
            (CompactedError, get(b"a", revision=-1)),  # unlike a range of its own
        ):
            self.assert_refused(error, txn(put(b"x"), operation))
            self.assert_refused(error, txn(put(b"x"), nested(operation)))
            self.run_txn(txn(orelse=(operation,)))

    def test_puts_are_checked_before_ranges(self) -> None:
        """Checks: if a put and a range both fail, the put's error is returned."""
        self.assert_refused(LeaseNotFoundError, txn(get(b"a", revision=99), put(b"x", lease=9)))

    def test_negative_revision_before_any_compaction(self) -> None:
        """The compact revision starts at -1, so revision -1 reads the current state, and -2 is compacted."""
        response = self.run_txn(txn(get(b"a", revision=-1), put(b"x")))
        self.assertEqual(response.responses[0].response_range.count, 1)
        self.assert_refused(CompactedError, txn(get(b"a", revision=-2), put(b"x")))

    def test_put_after_a_delete_of_everything(self) -> None:
        """etcd's duplicate rule allows a put after a delete of all keys; it starts a new generation."""
        response = self.run_txn(txn(delete(b"a", b"\0"), put(b"b", prev_kv=True)))
        self.assertFalse(response.responses[1].response_put.HasField("prev_kv"))
        pair = KeyValue.FromString(self.store.index.get(b"b") or b"")
        self.assertEqual((pair.create_revision, pair.version), (5, 1))

    def test_put_that_needs_a_deleted_key(self) -> None:
        """A put that needs its old key is refused if the transaction deletes it first; etcd 3.5 crashes."""
        needing = put(b"b", b"", ignore_value=True)
        for erasing in (delete(b"a", b"\0"), delete(b"a", b"c"), delete(b"b"), nested(delete(b"a", b"\0"))):
            self.assert_refused(KeyNotFoundError, txn(erasing, needing))
        for sparing in (delete(b"c", b"\0"), delete(b"a", b"b"), delete(b"a")):
            self.run_txn(txn(sparing, needing))
        self.run_txn(txn(needing, delete(b"a", b"\0")))
        self.assertEqual(len(self.store.index), 0)

    def test_operation_without_a_request(self) -> None:
        """An empty operation, which the checks would refuse, does nothing and has no response."""
        response = self.run_txn(txn(RequestOp(), put(b"x")))
        self.assertEqual([each.WhichOneof("response") for each in response.responses], ["response_put"])


class SliceTests(SynchronousTestCase):
    """Ten keys whose values are only in the database; the even ones have the lease 7."""

    def setUp(self) -> None:
        self.world = World()
        for number in range(10):
            self.world.send(PutRequest(key=b"%d" % number, value=b"v", lease=0 if number % 2 else 7))
        self.store, self.lessor, self.executor = self.world.store, self.world.lessor, self.world.executor

    def test_keys_of_a_lease_are_deleted_at_one_revision(self) -> None:
        """The keys of a lease are deleted in their order, at one revision, which only the last step creates."""
        self.world.flush()
        steps = self.executor.delete_keys(self.lessor.get(7).keys)
        self.assertEqual({(len(self.store.index), self.store.revision) for _ in steps}, {(10, 11)})
        self.assertEqual((b"".join(self.store.index), self.store.revision), (b"13579", 12))
        rows = [(row.revision, row.key) for row in self.store.take_batch().rows]
        self.assertEqual(rows, [(pack(12, sub), b"%d" % (2 * sub)) for sub in range(5)])

    def test_a_key_that_is_put_and_deleted_has_no_lease(self) -> None:
        self.world.send(TxnRequest(success=[put(b"5", lease=8), delete(b"3", b"\0"), put(b"4", lease=8)]))
        self.assertEqual((self.lessor.keys(7), self.lessor.keys(8)), ({b"0", b"2"}, {b"4"}))

    def test_a_delete_without_leases_is_one_step(self) -> None:
        self.assertEqual(
            list(RequestExecutor(self.store, Lessor()).delete(DeleteRangeRequest(key=b"0", range_end=b"a"))), []
        )
        self.assertEqual(len(self.store.index), 0)

    def test_compares_see_one_revision(self) -> None:
        """A transaction without writes does not see those that are applied between its steps."""
        unchanged = Compare(key=b"0", range_end=b"a", target=Compare.VERSION, version=1)
        inner = TxnRequest(compare=[unchanged], success=[get(b"9")])
        steps = self.executor.read_txn(txn(RequestOp(request_txn=inner)))
        next(steps)
        self.world.send(PutRequest(key=b"9", value=b"new"))
        revision, body = answered(steps, self.store, self.world.backend)
        found = TxnResponse.FromString(body).responses[0].response_txn.responses[0].response_range
        self.assertEqual((revision, found.kvs[0].value), (11, b"v"))

    def test_simple_compares_take_one_step(self) -> None:
        """A transaction without writes then needs no frozen store."""
        self.patch(Store, "frozen", None)
        request = Transaction.of(TxnRequest(compare=[Compare(key=b"9", version=1)]))
        _, body = answered(self.executor.read_txn(request), self.store, self.world.backend)
        self.assertTrue(TxnResponse.FromString(body).succeeded)

    def test_ranges_read_include_compares_and_both_branches(self) -> None:
        """The ranges that a transaction reads include compares, both branches and inner transactions, but no writes."""
        inner = TxnRequest(compare=[Compare(key=b"1", range_end=b"2")], success=[get(b"3")], failure=[get(b"4")])
        ranges = ranges_read(txn(put(b"0"), RequestOp(request_txn=inner)))
        self.assertEqual([(each.key, each.range_end) for each in ranges], [(b"1", b"2"), (b"3", b""), (b"4", b"")])

    def test_quick_reads(self) -> None:
        """Only a few single keys are quick, at the current revision, and if their values are small."""
        self.store.index.limit_bytes = 1 << 20
        self.world.send(PutRequest(key=b"small"))
        self.world.send(PutRequest(key=b"large", value=bytes(SMALL_BYTES)))
        small = RangeRequest(key=b"small")
        size_bytes = len(self.store.index.get(b"small"))
        self.assertEqual(self.executor.quick_bytes([small, small, RangeRequest(key=b"missing")]), 2 * size_bytes)
        for others in (
            [small] * 100,
            [RangeRequest(key=b"large")],
            [RangeRequest(key=b"small", revision=2)],
            [RangeRequest(key=b"small", range_end=b"t")],
        ):
            self.assertIsNone(self.executor.quick_bytes([small, *others]))

    def test_a_large_value_is_copied_only_for_the_response(self) -> None:
        """A large value is not copied until the steps of the response run, and is that of the request's revision."""
        self.store.index.limit_bytes = 1 << 20
        self.world.send(PutRequest(key=b"0", value=bytes(SMALL_BYTES)))
        done = self.executor.range(RangeRequest(key=b"0"))
        self.assertNotIsInstance(done.body, bytes)
        self.world.send(PutRequest(key=b"0"))
        self.assertEqual(RangeResponse.FromString(answered(done).body).kvs[0].value, bytes(SMALL_BYTES))


class SizeTests(ExecutorCase):
    """Limits of one transaction."""

    def test_lengths_are_checked_without_decoding(self) -> None:
        """An inner transaction gets what the longest list of the outer one leaves."""
        request = TxnRequest(failure=[get(b"a"), nested(get(b"a", b"b"), delete(b"b", b"c"), get(b"c"))])
        self.assertEqual(check_lengths(request, 5), 2)
        for max_ops in (1, 4):
            self.assertRaises(TooManyOpsError, check_lengths, request, max_ops)

    def test_deletes_of_too_many_keys_are_refused(self) -> None:
        """A delete of more keys than fit into one revision is refused, alone or in a transaction."""
        self.patch(txn_module, "MAX_DELETED", 1)
        before = self.store.revision, len(self.store.batch.rows)
        everything = DeleteRangeRequest(key=b"\0", range_end=b"\0")
        self.assertRaises(TooManyOpsError, self.executor.delete, everything)
        self.assert_refused(TooManyOpsError, txn(delete(b"a"), nested(delete(b"b"))))
        self.assertEqual((self.store.revision, len(self.store.batch.rows)), before)
        self.assertEqual(
            DeleteRangeResponse.FromString(self.executor.delete(DeleteRangeRequest(key=b"a")).body).deleted, 1
        )
