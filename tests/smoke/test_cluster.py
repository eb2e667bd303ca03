"""A cluster of three processes, with mutual TLS between them."""

from contextlib import closing
from typing import Any

from google.protobuf.message import Message

from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

_UNAVAILABLE = 14


class ClusterTests(ServerCase):
    def ask(self, member: ServerProcess, request: Message) -> Any:
        """Return the response to a request. It is repeated if an election, which a busy machine can cause, loses it."""
        responses: list[Message | None] = []

        def is_answered() -> bool:
            with closing(GrpcioClient(member)) as client:
                reply = client.call(request)
            self.assertIn(reply.code, (0, _UNAVAILABLE), reply.text)
            responses.append(reply.message)
            return reply.code == 0

        until(f"{member.name} answers {type(request).__name__}", is_answered)
        return responses[-1]

    def leader_of(self, members: list[ServerProcess]) -> ServerProcess:
        """Wait until one of these members is the leader."""
        leaders: list[ServerProcess] = []

        def has_leader() -> bool:
            statuses = [(member, self.ask(member, pb.StatusRequest())) for member in members]
            leaders.extend(member for member, status in statuses if status.leader == status.header.member_id)
            return bool(leaders)

        until("there is a leader", has_leader)
        return leaders[0]

    def keys_at(self, member: ServerProcess) -> list[bytes]:
        return [pair.key for pair in self.ask(member, pb.RangeRequest(key=b"\0", range_end=b"\0")).kvs]

    def test_loss_of_the_leader(self) -> None:
        """After ``kill -9`` of the leader, the others keep its writes and accept more. It catches up at its return."""
        options = ("--heartbeat-interval=50", "--election-timeout=500")
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=options)
        cluster.start()
        leader = self.leader_of(cluster.members)
        self.ask(leader, pb.PutRequest(key=b"1 before"))
        leader.kill9()

        others = [member for member in cluster.members if member is not leader]
        self.ask(self.leader_of(others), pb.PutRequest(key=b"2 after"))
        for member in others:
            self.assertEqual(self.keys_at(member), [b"1 before", b"2 after"])

        leader.start()
        self.assertEqual(self.keys_at(leader), [b"1 before", b"2 after"])
        self.assertEqual([member.stop() for member in cluster.members], [0, 0, 0])
