"""The size of a response, counted without executing its request."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.pb import rpc_pb2 as pb
from twistedkv.scheduling.slices import at_once
from twistedkv.state.lease import Lessor
from twistedkv.state.operations import Transaction
from twistedkv.state.txn import RequestExecutor
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store


class ResponseBytesTests(SynchronousTestCase):
    def test_each_returned_value_counts(self) -> None:
        """A key that the transaction has deleted is not returned again, and the store stays as it is."""
        executor = RequestExecutor(Store(KeyIndex(1 << 20)), Lessor(1))
        executor.put(pb.PutRequest(key=b"a", value=bytes(1_000)))
        read = {"request_range": {"key": b"a"}}
        delete = {"request_delete_range": {"key": b"a", "prev_kv": True}}
        txn = Transaction.of(pb.TxnRequest(success=[read, {"request_put": {"key": b"b"}}, delete, read, delete]))
        for request, values in ((txn, 2), (pb.RangeRequest(key=b"a"), 1), (pb.RangeRequest(key=b"a", revision=9), 0)):
            self.assertEqual(at_once(executor.response_bytes(request, False)) // 1_000, values)
