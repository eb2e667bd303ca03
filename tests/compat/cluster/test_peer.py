"""Our peer transport and Raft node as a member of an etcd cluster, over mutual TLS."""

from typing import Any

from twisted.internet import reactor as trial_reactor  # noqa: TID251  the one that trial runs
from twisted.internet.defer import gatherResults, inlineCallbacks
from twisted.trial.unittest import TestCase

from tests.support.clients.etcdctl import answer_later
from tests.support.security.pki import ensure_certificates
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.follower import Follower
from tests.support.servers.launchers.processes import EtcdProcess, TLSFiles, free_ports
from twistedkv.client.transport.connection import connect
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.raft.messages import EntryType, MessageType, Role

# etcd keeps this many entries behind a snapshot, for slow members (etcd server/etcdserver/server.go).
KEPT_ENTRIES = 5000
BOLT_MAGIC = bytes.fromhex("edda0ced")  # 16 bytes into the file
PUT = b"\x22"  # The tag of InternalRaftRequest.put, which comes first in it.


class MemberOfEtcdTests(ServerCase, TestCase):
    """Joins as a learner, becomes a voter, and takes part in reads and writes."""

    timeout = 90

    def setUp(self) -> None:
        super().setUp()
        self.made = ensure_certificates(self.directory / "pki")
        tls = TLSFiles.make(self.directory / "pki")
        self.server = EtcdProcess(self.directory / "etcd", None, ["--snapshot-count=100"], peer_tls=tls)
        self.addCleanup(self.server.kill9)  # without our vote it would try in vain to hand over
        self.server.start()

    def ctl(self, *arguments: str) -> Any:
        """Run etcdctl, and return its output."""
        return answer_later(self.server, *arguments)

    @inlineCallbacks
    def joined(self) -> Any:
        """Add a follower as a learner to etcd's cluster."""
        (port,) = free_ports(1)
        url = f"https://127.0.0.1:{port}"
        added = yield self.ctl("member", "add", "ours", "--learner", "--peer-urls", url, "-w", "json")
        self.leader_id = added["header"]["member_id"]
        follower = Follower(
            trial_reactor, added["member"]["ID"], added["header"]["cluster_id"], url, self.directory, self.made
        )
        self.addCleanup(follower.stop)
        follower.start()
        follower.peers.set_peer(self.leader_id, [self.server.peer_url])
        return follower

    @inlineCallbacks
    def test_follows_the_log_and_becomes_a_voter(self) -> Any:
        """Entries arrive as etcd wrote them. etcd can commit with our vote, and cannot without it."""
        values = [f"{number}" * 330 for number in range(5)]
        for number, value in enumerate(values[:3]):
            yield self.ctl("put", f"k{number}", value)
        follower = yield self.joined()
        node = follower.node
        for number, value in enumerate(values[3:], 3):
            yield self.ctl("put", f"k{number}", value)

        def puts() -> list[tuple[bytes, bytes]]:
            return [
                (request.put.key, request.put.value)
                for entry in follower.applied
                if entry.type is EntryType.NORMAL and entry.data.startswith(PUT)
                for request in [InternalRaftRequest.FromString(entry.data)]
            ]

        yield follower.when(lambda: len(puts()) == 5)
        self.assertEqual(puts(), [(b"k%d" % n, value.encode()) for n, value in enumerate(values)])
        self.assertEqual([entry.index for entry in follower.applied], list(range(1, node.applied + 1)))
        self.assertIn(node.config.id, node.configuration.learners)
        self.assertEqual((node.role, node.leader), (Role.FOLLOWER, self.leader_id))

        yield self.ctl("member", "promote", f"{node.config.id:x}")
        yield follower.when(lambda: node.config.id in node.configuration.voters)
        yield self.ctl("put", "needs", "our vote")  # one of two voters is no quorum
        read = yield self.ctl("get", "needs", "-w", "json")  # nor is it for ReadIndex
        self.assertEqual(read["count"], 1)

        node.read_index(b"12345678")
        follower.drive()
        yield follower.when(lambda: bool(follower.reads))
        self.assertGreater(follower.reads[0], 0)
        kinds = {message.type for message in follower.messages}
        self.assertLessEqual({MessageType.APPEND, MessageType.HEARTBEAT, MessageType.READ_INDEX_RESPONSE}, kinds)
        self.assertIsNotNone(follower.peers.active_since(self.leader_id))

        yield self.ctl("move-leader", f"{node.config.id:x}")
        yield follower.when(lambda: node.role is Role.LEADER)
        before = node.commit
        node.propose([b""])
        follower.drive()
        yield follower.when(lambda: node.commit > before)

    @inlineCallbacks
    def test_takes_a_snapshot(self) -> Any:
        """A learner that needs entries from before the beginning of the log gets the database first, then the rest."""
        client = yield connect(trial_reactor, Endpoint.parse(f"127.0.0.1:{self.server.port}"), None)
        self.addCleanup(client.close)
        put = PutRequest(key=b"k", value=b"v" * 100).SerializeToString()
        for _ in range(12):
            answers = [client.unary("/etcdserverpb.KV/Put", put) for _ in range((KEPT_ENTRIES + 400) // 12)]
            yield gatherResults(answers)
        follower = yield self.joined()
        yield follower.when(lambda: bool(follower.databases) and follower.node.log.compacted > 0)
        database = follower.databases[0].read_bytes()
        self.assertEqual(database[16:20], BOLT_MAGIC)
        self.assertEqual(len(database) % 4096, 0)
        (message,) = [each for each in follower.messages if each.type is MessageType.SNAPSHOT]
        assert message.snapshot is not None
        self.assertIn(b"CurrentVersion", message.snapshot.data)
        self.assertEqual(follower.node.log.compacted, message.snapshot.meta.index)
        self.assertIn(follower.node.config.id, follower.node.configuration.learners)
        yield self.ctl("put", "after", "snapshot")
        yield follower.when(lambda: any(b"after" in entry.data for entry in follower.applied))
