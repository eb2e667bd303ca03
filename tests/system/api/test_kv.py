"""Requests to the KV service for which etcd is no reference."""

from tests.support.clients.streams import GrpcStream
from tests.support.clients.v3 import RANGE_STREAM
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from twistedkv.api.services.rangestream import MAX_PART_BYTES
from twistedkv.pb import rpc_pb2 as pb


class RefusalTests(ServerCase):
    def test_a_request_that_crashes_etcd_is_refused(self) -> None:
        """A transaction that deletes a key and then puts it with ignore_value is refused, and changes nothing. etcd's
        check for duplicate keys takes the range end "\\0" literally and accepts this, and then panics."""
        (server,) = self.start(TwistedkvProcess)
        client = self.client(server)
        everything = pb.DeleteRangeRequest(key=b"\0", range_end=b"\0")
        keep = pb.PutRequest(key=b"a", ignore_value=True)
        ops = [pb.RequestOp(request_delete_range=everything), pb.RequestOp(request_put=keep)]
        client.call(pb.PutRequest(key=b"a", value=b"1"))
        reply = client.call(pb.TxnRequest(success=ops))
        self.assertEqual((reply.code, reply.text), (3, "etcdserver: key not found"))
        after = client.call(pb.RangeRequest(key=b"a")).message
        assert isinstance(after, pb.RangeResponse)
        self.assertEqual((after.header.revision, after.kvs[0].value), (2, b"1"))


class LargeRangeTests(ServerCase):
    """A range of 4 MB, and the default options."""

    def test_size_of_parts(self) -> None:
        """No part is so large that other clients would have to wait for long while it is encoded."""
        client = self.client(*self.start(TwistedkvProcess))
        for number in range(400):
            self.assertEqual(client.call(pb.PutRequest(key=b"k%03d" % number, value=bytes(10_000))).text, "")
        stream = GrpcStream(client, RANGE_STREAM, [pb.RangeRequest(key=b"k", range_end=b"l")], ends=True)
        self.addCleanup(stream.close)
        stream.wait_for_end(HANG_S)
        parts = [each.range_response for each in stream.messages if isinstance(each, pb.RangeStreamResponse)]
        self.assertEqual(sum(len(part.kvs) for part in parts), 400)
        self.assertLessEqual(max(part.ByteSize() for part in parts), 2 * MAX_PART_BYTES)
