"""Transactions that write and also read an old revision."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.storage.steps import finished
from twistedkv.errors import CompactedError, FutureRevisionError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)

COMPACTED, PRESENT, FUTURE = 2, 4, 9
PUT = RequestOp(request_put=PutRequest(key=b"k"))


def get(revision: int) -> RequestOp:
    """A range at a revision."""
    return RequestOp(request_range=RangeRequest(key=b"k", revision=revision))


class OldReadTests(SynchronousTestCase):
    """A store at revision 4, compacted at 3."""

    def setUp(self) -> None:
        self.member = ServingMember()
        self.addCleanup(self.member.stop)
        for _ in range(3):
            self.member.answer("Put", PutRequest(key=b"k"))
        self.member.answer("Compact", CompactionRequest(revision=3))

    def test_a_client_is_refused_and_nothing_written(self) -> None:
        """A client's transaction is refused in any order of its operations, and writes nothing."""
        for revision, refusal in ((COMPACTED, CompactedError), (FUTURE, FutureRevisionError), (-2, CompactedError)):
            call = self.member.call("Txn", TxnRequest(success=[PUT, get(revision)]))
            self.assertIsInstance(call.error, refusal)
        self.assertEqual(self.member.store.revision, 4)

    def test_old_revision_in_the_other_branch(self) -> None:
        """A response that needs no old revision is ready at once, and is unwrapped as a whole."""
        answer = self.member.answer("Txn", TxnRequest(success=[PUT], failure=[get(PRESENT)]))
        self.assertEqual((answer.header.revision, answer.responses[0].response_put.header.revision), (5, 5))

    def test_response_is_that_of_the_inner_transaction(self) -> None:
        """The outer transaction in the log is not visible in the client's response."""
        request = TxnRequest(success=[get(PRESENT), PUT], failure=[get(COMPACTED)])
        answer = TxnResponse.FromString(self.member.call("Txn", request).sent[0])
        self.assertEqual((answer.header.revision, answer.header.member_id, answer.succeeded), (5, 0xA, True))
        found, put = answer.responses
        self.assertEqual([pair.mod_revision for pair in found.response_range.kvs], [PRESENT])
        self.assertEqual(put.response_put.header.revision, 5)

    def test_entries_of_etcd_are_applied_like_its_peers_do(self) -> None:
        """A transaction from an etcd before 3.7 is applied without its top-level ranges."""
        applier = self.member.applier
        for number, revision in enumerate((COMPACTED, FUTURE), 5):
            request = InternalRaftRequest(txn=TxnRequest(success=[PUT, get(revision)]))
            self.assertEqual(finished(applier.apply(request)).revision, number)
        inner = RequestOp(request_txn=TxnRequest(success=[get(COMPACTED)]))
        request = InternalRaftRequest(txn=TxnRequest(success=[PUT, get(COMPACTED), inner]))
        self.assertRaises(CompactedError, finished, applier.apply(request))
        self.assertEqual(applier.store.revision, 6)

    def test_from_version_3_7_on_all_refuse(self) -> None:
        """From cluster version 3.7 on, every member refuses it."""
        applier = self.member.applier
        request = InternalRaftRequest(txn=TxnRequest(success=[get(COMPACTED), PUT]))
        for version, refused in (("3.6.0", False), ("3.7.0", True), ("3.10.0", True), ("4.0.0", True)):
            applier.cluster_version = version
            if refused:
                self.assertRaises(CompactedError, finished, applier.apply(request))
            else:
                finished(applier.apply(request))
        self.assertEqual(applier.store.revision, 5)

    def test_other_refusals_remain(self) -> None:
        """A transaction whose writes are invalid is refused by every member, whatever it reads."""
        keep = RequestOp(request_put=PutRequest(key=b"none", ignore_value=True))
        wipe = RequestOp(request_delete_range=DeleteRangeRequest(key=b"k"))
        request = InternalRaftRequest(txn=TxnRequest(success=[wipe, keep, get(COMPACTED)]))
        with self.assertRaisesRegex(Exception, "key not found"):
            finished(self.member.applier.apply(request))
        self.assertEqual(self.member.store.revision, 4)
