"""Snapshots between etcd and twistedkv in both directions: the state is equal, and both continue to work."""

import hashlib
import http.client
import json
import os
import re
import subprocess
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

from twisted.internet import reactor as trial_reactor  # noqa: TID251  the one that trial runs
from twisted.internet.defer import gatherResults, inlineCallbacks
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from tests.support.clients.v3 import GrpcioClient
from tests.support.etcd import etcd_binary
from tests.support.members.replayed import Member
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.follower import Follower
from tests.support.servers.launchers.processes import EtcdProcess, free_ports
from tests.support.storage.databases import sqlite_at
from tests.support.storage.hashes import hash_kv
from tests.support.v2.trees import content, new_store, told
from twistedkv.client.transport.connection import connect
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.config.load import load_config
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.membership_pb2 import Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddLearnerNode, ConfChangeAddNode
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import HardState, MessageType, Role, Snapshot
from twistedkv.raft.node import RaftNode
from twistedkv.scheduling.slices import at_once
from twistedkv.server.etcdfiles.writer import CopyKind, StateCopy
from twistedkv.server.snapshot.load import check_snapshot_file, load_state, read_snapshot
from twistedkv.state.apply import LoadedState
from twistedkv.state.cluster.members import MemberInfo, bootstrap_changes, promotion
from twistedkv.state.v2.clusternodes import add_member, remove_member, set_attributes, set_version, update_member
from twistedkv.state.v2.text import decode, encode
from twistedkv.storage.backend import Backend, Batch, RevisionTime
from twistedkv.storage.memory import MemoryBackend

# etcd keeps this many entries behind a snapshot, for slow members (etcd server/etcdserver/server.go).
KEPT_ENTRIES = 5000
CLUSTER = 0xC1
OURS = 0xA
EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0")
CONFIG = load_config({"data-dir": "d"}, {})


def history() -> list[Any]:
    """Requests that leave something of everything: old revisions, tombstones, leases, a compaction, an alarm.

    No lease has a negative id: etcd forgets those when it starts (lessor.go, initAndRecover).
    """
    puts = [pb.PutRequest(key=b"key/%02d" % (n % 40), value=b"value %d" % n * (n % 17)) for n in range(90)]
    wide = [pb.RequestOp(request_put=pb.PutRequest(key=b"wide/%03d" % n, value=b"w")) for n in range(100)]
    return [
        pb.LeaseGrantRequest(ID=0x77, TTL=600),
        pb.LeaseGrantRequest(ID=9, TTL=900),
        pb.LeaseGrantRequest(ID=8, TTL=900),
        *puts,
        pb.PutRequest(key=b"leased", lease=0x77),
        pb.PutRequest(key=b"key/00", lease=9),
        pb.PutRequest(key=b"large", value=bytes(range(256)) * 400),
        pb.DeleteRangeRequest(key=b"key/10", range_end=b"key/20"),
        pb.LeaseRevokeRequest(ID=8),
        pb.CompactionRequest(revision=60, physical=True),
        pb.TxnRequest(success=wide),
        pb.DeleteRangeRequest(key=b"large"),
        pb.PutRequest(key=b"\xff\xff"),
        pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=9, alarm=pb.NOSPACE),
    ]


class AlarmedEtcd(EtcdProcess):
    """An etcd that is healthy in spite of a NOSPACE alarm."""

    health_path = "/health?exclude=NOSPACE"


class Leader(Follower):
    """A leader with some data, whose log does not have the first entries."""

    def __init__(
        self, url: str, directory: Path, path: Path, snapshot: Snapshot, crc32c: int, members: list[MemberInfo]
    ) -> None:
        super().__init__(trial_reactor, OURS, CLUSTER, url, directory)
        index, term, conf_state = snapshot.meta
        self._path = path
        self._crc32c = crc32c
        self._members = members
        self.delivered: list[bool] = []
        self.node = RaftNode(
            RaftConfig(OURS, Random(1)),
            RaftLog((), index, term),
            HardState(term, 0, index),
            conf_state,
            index,
        )
        self.node.connect(take_snapshot=lambda _: snapshot)

    def histories(self) -> str:
        return ""

    def admit(self, member_id: int, histories: str) -> str | None:
        return None

    def members_json(self) -> bytes:
        return b"[" + b",".join(each.to_json() for each in self._members) + b"]\n"

    def snapshot_sent(self, member_id: int, ok: bool) -> None:
        self.delivered.append(ok)
        super().snapshot_sent(member_id, ok)
        self.drive()

    def _drive(self) -> None:
        send = self.peers.send

        def send_all(messages: Any) -> None:
            for message in messages:
                if message.type is MessageType.SNAPSHOT:
                    self.peers.send_snapshot(message, lambda: iter([self._path.read_bytes()]), self._crc32c)
            send([each for each in messages if each.type is not MessageType.SNAPSHOT])

        self.peers.send = send_all  # type: ignore[method-assign]
        try:
            super()._drive()
        finally:
            self.peers.send = send  # type: ignore[method-assign]


class SnapshotCase(ServerCase, TestCase):
    """Servers that are started for a test, and end with it."""

    timeout = 120

    def call(self, client: GrpcioClient, request: Any) -> Any:
        """Make a call that must succeed."""
        reply = client.call(request)
        self.assertEqual(reply.code, 0, reply.text)
        return reply.message

    def tool(self, name: str, *arguments: str) -> str:
        """Run one of etcd's tools, and return its output."""
        environment = {key: value for key, value in os.environ.items() if not key.startswith("ETCD")}
        done = subprocess.run(
            [str(etcd_binary(name)), *arguments],
            env=environment,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def compare(self, client: GrpcioClient, backend: Backend, loaded: LoadedState) -> None:
        """Check that a server has the same keys, hash, leases and alarms as we do."""
        store = loaded.store
        found = self.call(client, EVERYTHING)
        self.assertEqual([pair.SerializeToString() for pair in found.kvs], list(map(store.index.get, store.index)))
        self.assertEqual(found.header.revision, store.revision)
        for revision in (0, store.compacted + 1, (store.compacted + store.revision) // 2):
            hashed = self.call(client, pb.HashKVRequest(revision=revision))
            ours = hash_kv(backend, revision or store.revision, store.compacted)
            self.assertEqual((hashed.hash, hashed.compact_revision), (ours, store.compacted), revision)
        alarms = self.call(client, pb.AlarmRequest()).alarms
        self.assertEqual(list(alarms), loaded.alarms.listed())
        for lease in loaded.lessor:
            told = self.call(client, pb.LeaseTimeToLiveRequest(ID=lease.id, keys=True))
            self.assertEqual((told.grantedTTL, set(told.keys)), (lease.ttl_s, lease.keys))
        ids = {each.ID for each in self.call(client, pb.LeaseLeasesRequest()).leases}
        self.assertEqual(ids, {lease.id for lease in loaded.lessor})


class FromEtcdTests(SnapshotCase):
    """etcd is the leader."""

    def setUp(self) -> None:
        super().setUp()
        self.server = EtcdProcess(self.directory / "etcd", None, ["--snapshot-count", "100"])
        self.addCleanup(self.server.kill9)
        self.server.start()

    @inlineCallbacks
    def received(self) -> Any:
        """Return the message and the database that a new learner gets."""
        blocking = self.client(self.server)
        *requests, alarm = history()
        for request in requests:
            yield deferToThread(self.call, blocking, request)
        client = yield connect(trial_reactor, Endpoint.parse(f"127.0.0.1:{self.server.port}"), None)
        self.addCleanup(client.close)
        put = pb.PutRequest(key=b"k", value=b"v" * 30).SerializeToString()
        for _ in range(12):
            answers = [client.unary("/etcdserverpb.KV/Put", put) for _ in range((KEPT_ENTRIES + 400) // 12)]
            yield gatherResults(answers)
        yield deferToThread(self.call, blocking, alarm)
        (port,) = free_ports(1)
        url = f"http://127.0.0.1:{port}"
        added = yield deferToThread(self.add_learner, url)
        follower = Follower(trial_reactor, added.member.ID, added.header.cluster_id, url, self.directory)
        self.addCleanup(follower.stop)
        follower.start()
        follower.peers.set_peer(added.header.member_id, [self.server.peer_url])
        yield follower.when(lambda: bool(follower.databases) and follower.node.log.compacted > 0)
        (message,) = [each for each in follower.messages if each.type is MessageType.SNAPSHOT]
        return blocking, message.snapshot, follower.databases[0]

    def add_learner(self, url: str) -> Any:
        """Add our member to the cluster as a learner."""
        stub = GrpcioClient(self.server)
        try:
            request = pb.MemberAddRequest(peerURLs=[url], isLearner=True).SerializeToString()
            code, text, answer = stub.call_raw("/etcdserverpb.Cluster/MemberAdd", request)
        finally:
            stub.close()
        self.assertEqual(code, 0, text)
        assert answer is not None
        return pb.MemberAddResponse.FromString(answer)

    @inlineCallbacks
    def test_a_state_of_etcds(self) -> Any:
        """A snapshot from etcd's leader gives the same state in memory and in SQL. An etcd that starts from our copy of
        it has that state, too."""
        client, snapshot, path = yield self.received()
        at_once(check_snapshot_file(snapshot, path, None))
        sql = sqlite_at(self.directory / "our.db")
        copies = []
        for backend in (MemoryBackend(), sql):
            backend.open()
            self.addCleanup(backend.close)
            with read_snapshot(path, snapshot, {b"member_id": b"1c"}) as batches:
                backend.replace(batches)
            backend.sync()
            loaded = load_state(backend, CONFIG)
            self.assertEqual(loaded.applied_meta, snapshot.meta)
            self.assertEqual((loaded.store.compacted, loaded.compaction_done), (60, 60))
            self.assertEqual((loaded.cluster_version, loaded.meta[b"member_id"]), ("3.5.0", b"1c"))
            yield deferToThread(self.compare, client, backend, loaded)
            listed = yield deferToThread(self.call, client, pb.MemberListRequest())
            members = {
                each.ID: MemberInfo(each.ID, tuple(each.peerURLs), each.name, tuple(each.clientURLs), each.isLearner)
                for each in listed.members
            }
            self.assertEqual(loaded.membership.members, members)
            copies.append(self.copied(backend, snapshot))
        self.assertEqual(*(path.read_bytes() for path in copies))
        restored = AlarmedEtcd(self.directory / "restored")
        self.tool(
            *("etcdutl", "snapshot", "restore", str(copies[0]), "--data-dir", str(restored.directory / "data")),
            *("--name", "m1", "--initial-cluster", f"m1={restored.peer_url}"),
            *("--initial-advertise-peer-urls", restored.peer_url),
        )
        self.addCleanup(restored.stop)
        yield deferToThread(restored.start)
        yield deferToThread(self.compare, self.client(restored), backend, loaded)

    def copied(self, backend: Backend, snapshot: Snapshot) -> Path:
        """Copy the state that came from etcd to a file, as ``etcdctl snapshot save`` does."""
        copy = StateCopy(self.directory, is_encrypted=False)
        copy.begin(backend, 0)
        while not copy.copy_some():
            backend.size()
        data = copy.read(copy.size_bytes)
        copy.close()
        self.assertEqual(copy.meta, snapshot.meta)
        with closing(StateCopy(self.directory, kind=CopyKind.MEMBER, is_encrypted=False)) as sent:
            sent.begin(backend, 0)
        theirs, ours = decode(snapshot.data), decode(sent.v2_store)
        self.assertEqual(content(ours.store), content(theirs.store))
        self.assertEqual(told(ours.store.hub.history), told(theirs.store.hub.history))
        path = self.directory / f"{type(backend).__name__}.snap"
        path.write_bytes(data + hashlib.sha256(data).digest())
        return path


class ToEtcdTests(SnapshotCase):
    """twistedkv is the leader."""

    @inlineCallbacks
    def test_a_state_of_ours(self) -> Any:
        """An etcd that joins when our log has been truncated gets a snapshot. It continues with the log, becomes a
        voter, and can be restarted."""
        (port,) = free_ports(1)
        url = f"http://127.0.0.1:{port}"
        etcd = AlarmedEtcd(self.directory / "etcd")
        cluster = f"m1={etcd.peer_url},ours={url}"
        etcd.options = ("--initial-cluster-state", "existing", "--initial-cluster", cluster, "--enable-v2")
        ours = MemberInfo(OURS, (url,), "ours", ("http://127.0.0.1:1",))
        joiner = MemberInfo(0xB0B, (etcd.peer_url,), is_learner=True)
        member = self.member_with(ours, joiner)
        path = self.directory / "snapshot.db"
        snapshot, crc32c = member.snapshot(path)
        loaded = load_state(member.backend, CONFIG)
        leader = Leader(url, self.directory, path, snapshot, crc32c, [ours, joiner])
        self.addCleanup(leader.stop)
        leader.start()
        leader.node.campaign()
        leader.drive()
        yield leader.when(lambda: leader.node.role is Role.LEADER)
        leader.peers.set_peer(joiner.id, [etcd.peer_url])
        self.addCleanup(etcd.kill9)
        etcd.spawn()
        yield leader.when(lambda: leader.node.progress[joiner.id].match > snapshot.meta.index, 60)
        self.assertEqual(leader.delivered[-1:], [True])
        leader.node.propose_conf_change(
            ConfChange(id=1, type=ConfChangeAddNode, node_id=joiner.id, context=promotion(joiner.id))
        )
        leader.drive()
        yield leader.when(lambda: joiner.id in leader.node.configuration.voters)
        yield deferToThread(etcd.wait_until_ready)
        yield self.hand_over(leader, joiner.id)
        client = self.client(etcd)
        yield deferToThread(self.compare, client, member.backend, loaded)
        listed = yield deferToThread(self.call, client, pb.MemberListRequest())
        self.assertEqual(
            [(each.ID, each.name, list(each.clientURLs), each.isLearner) for each in listed.members],
            [(OURS, "ours", ["http://127.0.0.1:1"], False), (joiner.id, "m1", [etcd.endpoint], False)],
        )
        yield deferToThread(self.compare_v2, etcd, loaded)
        yield deferToThread(etcd.kill9)
        yield deferToThread(etcd.start)
        yield self.hand_over(leader, joiner.id)
        yield deferToThread(self.compare, client, member.backend, loaded)
        yield deferToThread(self.compare_v2, etcd, loaded)

    @inlineCallbacks
    def hand_over(self, leader: Leader, target: int) -> Any:
        """Transfer the leadership to etcd, which can then respond to requests that need a leader."""
        yield leader.when(lambda: leader.node.leader != 0)
        if leader.node.role is Role.LEADER:
            leader.node.transfer_leader(target)
            leader.drive()
        yield leader.when(lambda: leader.node.leader == target)

    def compare_v2(self, etcd: EtcdProcess, loaded: LoadedState) -> None:
        """Check that the server has the same key of the v2 API as we do, with its expiry and its history."""
        kept = loaded.v2.node("/1/dir/k")
        assert kept is not None
        node = {
            "key": "/dir/k",
            "value": "<v>",
            "expiration": "2100-01-01T00:00:00.000000001Z",
            "modifiedIndex": kept.modified,
            "createdIndex": kept.created,
        }
        connection = http.client.HTTPConnection("127.0.0.1", etcd.port, timeout=10)
        try:
            for query in ("", f"?wait=true&waitIndex={kept.modified}"):
                connection.request("GET", f"/v2/keys/dir/k{query}")
                found = json.loads(connection.getresponse().read())["node"]
                self.assertGreater(found.pop("ttl"), 1)
                self.assertEqual(found, node)
        finally:
            connection.close()

    def member_with(self, ours: MemberInfo, joiner: MemberInfo) -> Member:
        """Create a member with some history."""
        member = Member(0)
        member.feed(ConfChange.FromString(bootstrap_changes([ours])[0]))
        attributes = Attributes(name=ours.name, client_urls=ours.client_urls)
        started = ClusterMemberAttrSetRequest(member_ID=ours.id, member_attributes=attributes)
        member.feed(InternalRaftRequest(cluster_member_attr_set=started).SerializeToString())
        version = ClusterVersionSetRequest(ver="3.5.0")
        member.feed(InternalRaftRequest(cluster_version_set=version).SerializeToString())
        change = ConfChange(type=ConfChangeAddLearnerNode, node_id=joiner.id, context=joiner.to_json())
        member.feed(change)
        fields = {
            field.message_type.name: field.name for field in InternalRaftRequest.DESCRIPTOR.fields if field.message_type
        }
        for request in history():
            name = fields[type(request).DESCRIPTOR.name]
            member.feed(InternalRaftRequest(**{name: request}).SerializeToString())
            if isinstance(request, pb.CompactionRequest):
                member.sweep()
        end_ns = 4_102_444_800_000_000_001  # 2100
        member.feed(Request(ID=1, Method="PUT", Path=b"/1/dir/k", Val=b"<v>", Expiration=end_ns))
        self.assertEqual([each for each in member.answers if isinstance(each, type)], [])
        member.flush()
        member.backend.write(Batch(times=[RevisionTime(2, 1_700_000_000)]))  # etcd ignores them
        return member


class TextTests(SnapshotCase):
    """The v2 store as a single etcd member writes it."""

    def setUp(self) -> None:
        super().setUp()
        self.server = EtcdProcess(self.directory / "etcd", None, ["--snapshot-count", "10", "--enable-v2"])
        self.addCleanup(self.server.kill9)
        self.server.start()
        self.connection = http.client.HTTPConnection("127.0.0.1", self.server.port, timeout=10)
        self.addCleanup(self.connection.close)
        self.changing = self.client(self.server)

    def v2(self, method: str, path: str, form: str = "") -> int:
        """Send a request for a key, and return the index of the store."""
        headers = {"Content-Type": "application/x-www-form-urlencoded"} if form else {}
        self.connection.request(method, f"/v2/keys{path}", form or None, headers)
        answer = self.connection.getresponse()
        self.assertIn(answer.status, (200, 201), answer.read())
        answer.read()
        return int(answer.headers["X-Etcd-Index"])

    def cluster(self, request: Any) -> Any:
        """Send a request to change the members."""
        method = type(request).__name__.removesuffix("Request")
        path = f"/etcdserverpb.Cluster/{method}"
        code, text, answer = self.changing.call_raw(path, request.SerializeToString())
        self.assertEqual(code, 0, text)
        assert answer is not None
        return getattr(pb, f"{method}Response").FromString(answer)

    def written(self) -> bytes:
        """Return the text of the latest snapshot, after waiting for a new one."""
        directory = self.server.directory / "data" / "member" / "snap"
        before = set(directory.glob("*.snap"))
        for _ in range(30):
            self.v2("PUT", "/n", "value=n")
        self.connection.close()
        self.changing.close()
        self.server.stop()
        found = max(set(directory.glob("*.snap")) - before, key=lambda path: path.name).read_bytes()
        end = b'"CurrentVersion":2}'
        return found[found.index(b'{"Root"') : found.rindex(end) + len(end)]

    def test_equal_texts(self) -> None:
        """We read members, keys, directories, expiry times and history from etcd's v2 store, and write the same text
        again. A change of members uses the same number of indexes as in etcd."""
        listed = self.cluster(pb.MemberListRequest()).members[0]
        me = MemberInfo(listed.ID, tuple(listed.peerURLs), listed.name, tuple(listed.clientURLs))
        tree, history = new_store()
        add_member(tree, me)
        set_attributes(tree, me)
        set_version(tree, "3.5.0")
        self.assertEqual(self.v2("GET", "/"), tree.index)
        url, moved = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        added = self.cluster(pb.MemberAddRequest(peerURLs=[url], isLearner=True)).member
        add_member(tree, MemberInfo(added.ID, (url,), is_learner=True))
        self.assertEqual(self.v2("GET", "/"), tree.index)
        self.cluster(pb.MemberUpdateRequest(ID=added.ID, peerURLs=[moved]))
        update_member(tree, MemberInfo(added.ID, (moved,), is_learner=True))
        self.assertEqual(self.v2("GET", "/"), tree.index)
        self.cluster(pb.MemberRemoveRequest(ID=added.ID))
        remove_member(tree, added.ID)
        self.assertEqual(self.v2("GET", "/"), tree.index)

        self.v2("PUT", "/a", "value=%3C%26%3E%22%E2%80%A8%C3%A9%01%08")
        self.v2("PUT", "/a", "value=second&ttl=1")
        self.v2("PUT", "/dir/x/y", "value=deep&ttl=100")
        self.v2("PUT", "/e", "dir=true&ttl=1000")
        self.v2("PUT", "/dir/x/y", "ttl=500&refresh=true&prevExist=true")
        self.v2("PUT", "/_h/k", "value=")
        self.v2("DELETE", "/_h?recursive=true")
        self.v2("POST", "/dir", "value=in+order")
        expiring = self.v2("GET", "/?quorum=true")
        self.v2("GET", f"/a?wait=true&waitIndex={expiring + 1}")  # it expires
        text = self.written()
        stored = decode(text)
        self.assertEqual(
            (stored.cluster.membership.members, stored.cluster.membership.removed), ({me.id: me}, {added.ID})
        )
        self.assertEqual(plain(encode(stored.store)), plain(text))
        kept = [each for each in content(stored.store) if each[0].startswith("/0")]
        self.assertEqual(kept, [each for each in content(tree) if each[0].startswith("/0")])
        self.assertEqual(told(stored.store.hub.history)[: tree.index], told(history))


def plain(text: bytes) -> bytes:
    """The text without counters and remaining TTLs."""
    start, end = text.index(b'"Stats"'), text.index(b'"CurrentVersion"')
    return re.sub(rb',"ttl":\d+', b"", text[:start] + text[end:])
