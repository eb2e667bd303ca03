"""Clusters that mix members of twistedkv with those of etcd 3.5, 3.6 and 3.7, under load."""

import re
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

from google.protobuf.message import Message

from tests.support.clients.etcdctl import environment_for
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.clients.streams import GrpcStream
from tests.support.clients.v3 import KEEP_ALIVE, WATCH, GatewayClient
from tests.support.load.writing import Writer, missing
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import (
    HANG_S,
    Etcd36Process,
    Etcd37Process,
    EtcdProcess,
    ServerProcess,
    TwistedkvProcess,
)
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import Event

PAUSE_S = 0.02  # The pause between two writes, which gives almost 50 writes a second.
# Without this option, each membership change waits until all members have been connected for five seconds.
NOT_STRICT = "--strict-reconfig-check=false"
SHORT_LOG = (
    "--snapshot-count=20",
    "--snapshot-catchup-entries=5",
)  # too short for a new member, which needs a snapshot
SHORT_LOG_35 = ("--snapshot-count=20", "--experimental-snapshot-catchup-entries=5")
EVERYTHING = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=1))
CRASH = re.compile(r'panic: |"level":"(panic|fatal)"|Traceback')
SNAPSHOT_RECEIVED = re.compile(rb"^etcd_network_snapshot_receive_success\{.*\} [1-9]", re.MULTILINE)


class MixedCase(ServerCase):
    """A client writes through all members in :attr:`serving`."""

    def found(self, *kinds: type[ServerProcess], options: Sequence[str] = ()) -> None:
        """Start a cluster."""
        self.cluster = self.cluster_of(*kinds, options=options, secure=False)
        self.cluster.start()
        self.serving = list(self.cluster.members)
        self.writer = Writer(lambda: self.serving, b"w", PAUSE_S)

    def write(self) -> None:
        """Start writing."""
        self.writer.start()
        self.addCleanup(self.writer.finish)

    def finish(self) -> None:
        """Stop writing. Check that all serving members have all acknowledged writes and the same history, and that no
        member has crashed."""
        self.writer.finish()
        until(
            "all serve linearizable reads", lambda: bool(self.cluster.ctl("endpoint", "health", members=self.serving))
        )
        self.cluster.wait_until_equal(self.serving)
        for member in self.serving:
            self.assertEqual(missing([self.writer], member, b"w"), [], member.name)
        for member in self.cluster.members:
            self.assertNotRegex(member.log_since(), CRASH, member.name)

    def get(self, member: ServerProcess, path: str) -> bytes:
        """Make an HTTP request to a member."""
        client = GatewayClient(member)
        try:
            return client.call_raw("GET", path)[2]
        finally:
            client.close()


class JoiningTests(MixedCase):
    """A member joins two of another kind and does everything that a member can do.

    It gets their log from the beginning, or a snapshot because they have truncated their logs.
    """

    def test_etcd_35_joins_by_log(self) -> None:
        self.join(EtcdProcess, TwistedkvProcess)

    def test_etcd_35_joins_by_snapshot(self) -> None:
        self.join(EtcdProcess, TwistedkvProcess, *SHORT_LOG)

    def test_etcd_36_joins_by_log(self) -> None:
        self.join(Etcd36Process, TwistedkvProcess)

    def test_etcd_36_joins_by_snapshot(self) -> None:
        self.join(Etcd36Process, TwistedkvProcess, *SHORT_LOG)

    def test_etcd_37_joins_by_log(self) -> None:
        self.join(Etcd37Process, TwistedkvProcess)

    def test_etcd_37_joins_by_snapshot(self) -> None:
        self.join(Etcd37Process, TwistedkvProcess, *SHORT_LOG)

    def test_twistedkv_joins_etcd_35_by_log(self) -> None:
        self.join(TwistedkvProcess, EtcdProcess)

    def test_twistedkv_joins_etcd_35_by_snapshot(self) -> None:
        self.join(TwistedkvProcess, EtcdProcess, *SHORT_LOG_35)

    def test_twistedkv_joins_etcd_36_by_log(self) -> None:
        self.join(TwistedkvProcess, Etcd36Process)

    def test_twistedkv_joins_etcd_36_by_snapshot(self) -> None:
        self.join(TwistedkvProcess, Etcd36Process, *SHORT_LOG)

    def test_twistedkv_joins_etcd_37_by_log(self) -> None:
        self.join(TwistedkvProcess, Etcd37Process)

    def test_twistedkv_joins_etcd_37_by_snapshot(self) -> None:
        self.join(TwistedkvProcess, Etcd37Process, *SHORT_LOG)

    def join(self, kind: type[ServerProcess], others: type[ServerProcess], *short_log: str) -> None:
        """Let a member join, lead, crash and leave.

        Args:
            short_log: options of the others that make them truncate their logs.
        """
        self.found(others, others, options=(NOT_STRICT, *short_log))
        cluster, founders = self.cluster, tuple(self.serving)
        client = self.client(founders[0])
        for number in range(150 if short_log else 20):  # etcd 3.6 truncates every log of more than 100 entries
            self.assertEqual(client.call(pb.PutRequest(key=b"before/%d" % number)).code, 0)

        cluster.options = (NOT_STRICT,)
        member = cluster.add(kind, learner=True)
        member.start()
        identity = f"{cluster.id_of(member):x}"
        until("the learner is promoted", lambda: bool(cluster.ctl("member", "promote", identity, members=founders)))
        self.assertEqual(bool(SNAPSHOT_RECEIVED.search(self.get(member, "/metrics"))), bool(short_log))
        self.serving = [*founders, member]
        self.write()

        client = self.client(member)
        watch, keepalive = GrpcStream(client, WATCH, [EVERYTHING]), GrpcStream(client, KEEP_ALIVE)
        for stream in (watch, keepalive):
            self.addCleanup(stream.close)
        self.assertEqual(client.call(pb.LeaseGrantRequest(ID=1, TTL=60)).code, 0)
        self.renew_lease(keepalive)
        cluster.make_leader(member)
        self.renew_lease(keepalive)
        for request in (pb.LeaseGrantRequest(ID=2, TTL=2), pb.PutRequest(key=b"leased", lease=2)):
            self.assertEqual(client.call(request).code, 0)
        acknowledged = set(self.writer.acknowledged)
        self.assertTrue(watch.wait_for(lambda responses: acknowledged <= changed(responses, Event.PUT), HANG_S))
        self.assertTrue(watch.wait_for(lambda responses: b"leased" in changed(responses, Event.DELETE), HANG_S))

        member.kill9()
        member.start()
        cluster.wait_until_equal()
        self.serving = list(founders)
        cluster.ctl("member", "remove", identity, members=founders)
        member.wait_for_end()
        self.finish()

    def renew_lease(self, keepalive: GrpcStream) -> None:
        """Renew the lease, whose leader may have changed."""
        responses = len(keepalive.messages)
        keepalive.send(pb.LeaseKeepAliveRequest(ID=1))
        self.assertTrue(keepalive.wait_for(lambda messages: len(messages) > responses, HANG_S))
        self.assertEqual(getattr(keepalive.messages[-1], "TTL", 0), 60)


def changed(responses: Sequence[Message], kind: Event.EventType) -> set[bytes]:
    """The keys in a watch's events of one type."""
    return {
        event.kv.key
        for response in responses
        if isinstance(response, pb.WatchResponse)
        for event in response.events
        if event.type == kind
    }


class RollingTests(MixedCase):
    """All members of a cluster are replaced by those of another release, one after the other."""

    def test_there(self) -> None:
        """A cluster goes from etcd 3.5 to twistedkv, and on to etcd 3.7."""
        self.found(EtcdProcess, EtcdProcess, EtcdProcess)
        self.write()
        self.replace_all(TwistedkvProcess)
        self.replace_all(Etcd37Process)
        self.finish()

    def test_back(self) -> None:
        """A cluster goes from etcd 3.7 to twistedkv, and on to etcd 3.5 after two downgrades."""
        self.found(Etcd37Process, Etcd37Process, Etcd37Process)
        self.write()
        self.replace_all(TwistedkvProcess)
        self.downgrade("3.6")
        self.downgrade("3.5")
        self.replace_all(EtcdProcess)
        self.finish()

    def downgrade(self, target: str) -> None:
        """Lower the cluster version, and wait until members of that version can join."""
        member = self.serving[0]
        request = pb.DowngradeRequest(action=pb.DowngradeRequest.ENABLE, version=target)
        self.assertEqual(self.client(member).call(request).code, 0)
        enabled = f"{member.peer_url}/downgrade/enabled"
        until("the downgrade ends", lambda: urlopen(enabled, timeout=HANG_S).read() == b"false")

    def replace_all(self, kind: type[ServerProcess]) -> None:
        """Replace all members by those of another kind."""
        for old in tuple(self.serving):
            self.replace(old, kind)
        self.cluster.wait_until_equal(self.serving)

    def replace(self, old: ServerProcess, kind: type[ServerProcess]) -> None:
        """Replace a member with twistedkvctl, as the documentation says."""
        new, members = self.cluster.make(kind), tuple(self.serving)
        new.initial_cluster = ",".join(f"{each.name}={each.peer_url}" for each in (*members, new))
        new.cluster_state = "existing"
        command = ("member", "replace", old.name, new.name, f"--peer-urls={new.peer_url}")
        with ThreadPoolExecutor(1) as pool:
            replacing = pool.submit(run, TWISTEDKVCTL, command, environment_for(old), self.directory)
            until(
                "the new member is added",
                lambda: replacing.done() or new.peer_url in self.cluster.ctl("member", "list", members=members),
            )
            new.start()
            self.serving = [each for each in members if each is not old]
            self.assertEqual(replacing.result().status, 0, replacing.result())
        self.serving.append(new)
        old.wait_for_end()
