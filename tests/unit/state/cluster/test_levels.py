"""The feature level, as entries of the log raise it."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.steps import finished
from tests.unit.state.appliers import new_applier
from twistedkv.errors import CompactedError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import CompactionRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from twistedkv.state.apply import FEATURE_LEVEL
from twistedkv.state.cluster.levels import OWN_LEVEL, NewerClusterError, check_known, level_entry
from twistedkv.storage.backend import Bucket


class LevelTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.applier = new_applier()

    def test_never_decreases(self) -> None:
        """A member that joined without the level gets it from the leader once more; other ranges say nothing."""
        for request, expected in (
            (InternalRaftRequest(range=RangeRequest(key=b"k", limit=2)), 1),
            (level_entry(2), 2),
            (level_entry(1), 2),
        ):
            self.applier.apply(request)
            self.assertEqual(self.applier.feature_level, expected)
        self.assertEqual(self.applier.store.batch.records, {(Bucket.CLUSTER, FEATURE_LEVEL): b"2"})

    def test_unsupported_levels(self) -> None:
        """A member that does not know the rules stops, and says what to do."""
        error = self.assertRaises(NewerClusterError, self.applier.apply, level_entry(OWN_LEVEL + 1))
        self.assertIn(f"it has feature level {OWN_LEVEL + 1}", str(error))
        self.assertIn("upgrade this member", str(error))
        self.assertRaises(NewerClusterError, check_known, OWN_LEVEL + 1)

    def test_ranges_are_checked_by_all(self) -> None:
        """From level 2 on, a transaction that etcd refuses its client is refused by all of ours, too."""
        for _ in range(3):
            self.applier.apply(InternalRaftRequest(put=PutRequest(key=b"k")))
        self.applier.apply(InternalRaftRequest(compaction=CompactionRequest(revision=3)))
        put, get = PutRequest(key=b"k"), RangeRequest(key=b"k", revision=2)
        txn = TxnRequest(success=[RequestOp(request_put=put), RequestOp(request_range=get)])
        self.assertEqual(finished(self.applier.apply(InternalRaftRequest(txn=txn))).revision, 5)
        self.applier.apply(level_entry(2))
        self.assertRaises(CompactedError, finished, self.applier.apply(InternalRaftRequest(txn=txn)))
        self.assertEqual(self.applier.store.revision, 5)
