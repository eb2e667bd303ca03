"""KV.RangeStream, compared with etcd 3.7."""

from random import Random

from google.protobuf.message import Message

from tests.support.clients.streams import GrpcStream
from tests.support.clients.v3 import RANGE_STREAM, GrpcioClient
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, Etcd37Process, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

MAX_REQUEST_BYTES = 20_000  # The limit is small, so that a few keys give parts of varying length.


class RangeStreamTests(ServerCase):
    """The same keys on both servers, and the same requests to both."""

    def setUp(self) -> None:
        super().setUp()
        options = ("--max-request-bytes", str(MAX_REQUEST_BYTES))
        self.clients = [self.client(server) for server in self.start(Etcd37Process, TwistedkvProcess, options=options)]

    def write(self, request: Message) -> None:
        """Make the same change on both."""
        for client in self.clients:
            self.assertEqual(client.call(request).text, "")

    def fill(self, count: int) -> None:
        """Put keys with values of random lengths, and then change and delete some of them."""
        dice = Random(count)
        for number in range(count):
            size = dice.choice((0, 10, 200, 3_000 if number > count // 2 else 50))
            self.write(pb.PutRequest(key=b"k%04d" % number, value=dice.randbytes(size)))
        for _ in range(count // 10):
            self.write(pb.DeleteRangeRequest(key=b"k%04d" % dice.randrange(count)))
            self.write(pb.PutRequest(key=b"k%04d" % dice.randrange(count), value=b"new"))

    def parts(self, client: GrpcioClient, request: pb.RangeRequest) -> tuple[list[pb.RangeResponse], int, str]:
        """All parts of a response, without what differs between servers, and the status."""
        stream = GrpcStream(client, RANGE_STREAM, [request], ends=True)
        end = stream.wait_for_end(HANG_S)
        stream.close()
        assert end is not None
        parts = [each.range_response for each in stream.messages if isinstance(each, pb.RangeStreamResponse)]
        for part in parts:
            if part.HasField("header"):
                self.assertTrue(part.header.cluster_id and part.header.member_id and part.header.raft_term)
                part.header.CopyFrom(pb.ResponseHeader(revision=part.header.revision))
        return parts, end.code, end.text

    def compare(self, request: pb.RangeRequest) -> list[pb.RangeResponse]:
        """Check that both respond with the same parts and status. Returns the parts."""
        expected, found = (self.parts(client, request) for client in self.clients)
        sizes = [[len(part.kvs) for part in parts] for parts, _, _ in (expected, found)]
        self.assertEqual(sizes[1], sizes[0], request)
        self.assertEqual(found, expected, request)
        return found[0]

    def test_parts_equal_those_of_etcd(self) -> None:
        """Parts have the same keys and fields as etcd's, and together they are the response to Range."""
        self.fill(400)
        revision = 300
        for request in (
            pb.RangeRequest(key=b"k", range_end=b"l"),
            pb.RangeRequest(key=b"\0", range_end=b"\0", serializable=True),
            pb.RangeRequest(key=b"k", range_end=b"l", sort_order=pb.RangeRequest.ASCEND),
            pb.RangeRequest(key=b"k", range_end=b"l", revision=revision),
            pb.RangeRequest(key=b"k", range_end=b"l", revision=revision, limit=100),
            pb.RangeRequest(key=b"k", range_end=b"l", keys_only=True),
            pb.RangeRequest(key=b"k", range_end=b"l", keys_only=True, revision=revision),
            pb.RangeRequest(key=b"k", range_end=b"l", count_only=True),
            pb.RangeRequest(key=b"k", range_end=b"l", count_only=True, revision=revision, limit=3),
            *(pb.RangeRequest(key=b"k", range_end=b"l", limit=limit) for limit in (-1, 1, 9, 10, 11, 70, 1000)),
            pb.RangeRequest(key=b"k", range_end=b"l", revision=-1),
            pb.RangeRequest(key=b"k0007"),
            pb.RangeRequest(key=b"none"),
            pb.RangeRequest(key=b"x", range_end=b"y"),
            pb.RangeRequest(key=b"l", range_end=b"k"),
        ):
            parts = self.compare(request)
            joined = pb.RangeResponse()
            for part in parts:
                joined.MergeFrom(part)
            whole = self.clients[1].call(request).message
            assert isinstance(whole, pb.RangeResponse)
            whole.header.CopyFrom(pb.ResponseHeader(revision=whole.header.revision))
            self.assertEqual(joined, whole, request)

    def test_refusals(self) -> None:
        """What etcd refuses is refused with its status."""
        self.fill(20)
        self.write(pb.CompactionRequest(revision=10))
        kind = pb.RangeRequest
        for request in (
            kind(),
            kind(key=b"k", range_end=b"l", revision=9),
            kind(key=b"k", range_end=b"l", revision=1000),
            kind(key=b"k", range_end=b"l", sort_order=kind.DESCEND),
            kind(key=b"k", range_end=b"l", sort_order=kind.ASCEND, sort_target=kind.VERSION),
            kind(key=b"k", range_end=b"l", sort_order=kind.DESCEND, min_mod_revision=3),
            kind(key=b"k", range_end=b"l", min_mod_revision=3),
            kind(key=b"k", range_end=b"l", max_mod_revision=3),
            kind(key=b"k", range_end=b"l", min_create_revision=3),
            kind(key=b"k", range_end=b"l", max_create_revision=-3),
            kind(key=b"k", range_end=b"l", sort_order=7),  # type: ignore[arg-type]
            kind(key=b"k", range_end=b"l", sort_target=7),  # type: ignore[arg-type]
        ):
            self.assertEqual(self.compare(request), [])

    def test_a_request_that_etcd_answers_wrongly(self) -> None:
        """Without an order, but with another target than the key, etcd repeats and loses keys. This is refused."""
        self.fill(40)
        request = pb.RangeRequest(key=b"k", range_end=b"l", sort_target=pb.RangeRequest.VERSION)
        expected, _, _ = self.parts(self.clients[0], request)
        keys = [pair.key for part in expected for pair in part.kvs]
        self.assertNotEqual(len(keys), len(set(keys)))
        refusal = "RangeStream does not support custom sort orders"
        self.assertEqual(self.parts(self.clients[1], request), ([], 12, refusal))
