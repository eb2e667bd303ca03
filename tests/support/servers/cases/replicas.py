"""What a replica does in any cluster of processes."""

import json
import urllib.request
from collections.abc import Sequence

from google.protobuf.message import Message

from tests.support.clients.streams import GrpcStream
from tests.support.clients.v3 import KEEP_ALIVE, WATCH, Rpc
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, ServerProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import MEMBER_PROMOTE


class ReplicaCase(ServerCase):
    """Tests of clusters without TLS."""

    def answer(self, server: ServerProcess, request: Message) -> Message:
        """The response to a call that must succeed, on a new connection."""
        reply = self.client(server).call(request, HANG_S)
        self.assertIsNotNone(reply.message, reply.text)
        return reply.message

    def http(self, server: ServerProcess, path: str, body: bytes | None = None, method: str | None = None) -> bytes:
        """The body of a successful response."""
        request = urllib.request.Request(server.endpoint + path, body, method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=HANG_S) as response:
            return response.read()

    def exchange(self, server: ServerProcess, rpc: Rpc, request: Message) -> GrpcStream:
        """Open a stream, send a request, and wait for the first response."""
        stream = GrpcStream(self.client(server), rpc, [request])
        self.addCleanup(stream.close)
        self.assertTrue(stream.wait_for(bool, HANG_S))
        return stream

    def check_serves_everything(self, voter: ServerProcess, replica: ServerProcess) -> None:
        """Use each kind of request on the replica, and compare with what the voter has."""
        watch = self.exchange(replica, WATCH, pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")))
        self.answer(voter, pb.PutRequest(key=b"k", value=b"1"))
        self.assertEqual(self.answer(replica, pb.RangeRequest(key=b"k")).kvs[0].value, b"1")
        lease = self.answer(replica, pb.LeaseGrantRequest(TTL=600)).ID
        self.answer(replica, pb.PutRequest(key=b"k", value=b"2", lease=lease))
        self.assertEqual(self.answer(voter, pb.RangeRequest(key=b"k")).kvs[0].lease, lease)

        def has_both(responses: Sequence[Message]) -> bool:
            return [event.kv.value for each in responses for event in each.events] == [b"1", b"2"]

        self.assertTrue(watch.wait_for(has_both, HANG_S))
        renewal = self.exchange(replica, KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=lease))
        self.assertTrue(renewal.wait_for(lambda responses: responses[0].TTL == 600, HANG_S))
        lock = json.dumps({"name": "bG9jaw==", "lease": str(lease)}).encode()
        self.assertIn("key", json.loads(self.http(replica, "/v3/lock/lock", lock)))
        self.assertEqual(self.http(replica, "/readyz"), b"ok\n")
        members = self.answer(voter, pb.MemberListRequest(linearizable=True)).members
        self.assertIn((f"{replica.name}@replica", True), [(each.name, each.isLearner) for each in members])
        self.assertIn("replica", self.promotion_error(replica, replica))

    def promotion_error(self, asked: ServerProcess, learner: ServerProcess) -> str:
        """Ask a server to promote a learner, and return the text of its error."""
        request = pb.MemberPromoteRequest(ID=self.id_of(learner)).SerializeToString()
        return self.client(asked).call_raw(MEMBER_PROMOTE.path, request, HANG_S)[1]

    def id_of(self, server: ServerProcess) -> int:
        """The ID of the member that answers."""
        return self.answer(server, pb.StatusRequest()).header.member_id
