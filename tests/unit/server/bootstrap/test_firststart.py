"""The first start of a member: queries to other members, the new log, and reasons to refuse the start."""

import errno
import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from tests.support.discovery.zones import name_server, srv, use_hosts, use_name_servers
from tests.support.members.peernet import Network
from tests.support.members.station import SEGMENT_BYTES
from tests.support.security.pki import ensure_certificates
from tests.support.storage.walcase import FaultyDisk
from tests.unit.server.bootstrap.changes import THREE, Replay, log, remove, urls
from twistedkv.config.load import load_config
from twistedkv.config.options import Config
from twistedkv.config.urls import parse_cluster
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.raft.messages import HardState
from twistedkv.server.bootstrap import firststart
from twistedkv.server.bootstrap.firststart import ANSWER_TIMEOUT_S, bootstrap_or_join, create_wal, force_alone
from twistedkv.server.bootstrap.plan import BootstrapError, BootstrapPlan, new_cluster
from twistedkv.state.cluster.members import MemberInfo, cluster_id, member_id
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.disk import Disk
from twistedkv.storage.wal.files import WAL, DiskFullError, WALFailedError

RUNNING = 0xCAFE  # The ID of a running cluster.


class _Case(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = Network()

    def config(self, *members: int, me: int = 1, **options: str) -> Config:
        """The options of the member at port ``me``, for a cluster at these ports."""
        flags = {
            "name": f"m{me}",
            "initial-advertise-peer-urls": self.network.url(me),
            "initial-cluster": ",".join(f"m{each}={self.network.url(each)}" for each in members),
            "allow-plaintext": "true",
            **{name.replace("_", "-"): text for name, text in options.items()},
        }
        return load_config(flags, {})

    def found(self, config: Config, **arguments: Any) -> Deferred[BootstrapPlan]:
        return Deferred.fromCoroutine(bootstrap_or_join(config, self.network.reactor, self.network.tls[1], **arguments))

    def serve(
        self,
        port: int,
        members: Sequence[MemberInfo],
        cluster: int = RUNNING,
        version: str = "3.5.0",
    ) -> None:
        """A member at that port that gives these answers."""
        self.network.add(port, cluster)
        listed = b"[%s]\n" % b",".join(each.to_json() for each in members)
        told = json.dumps({"etcdserver": "3.5.1", "etcdcluster": version}).encode()
        self.network.receivers[port].members_json = lambda: listed  # type: ignore[method-assign]
        self.network.receivers[port].version_json = lambda: told  # type: ignore[method-assign]

    def members(self, *ports: int, started: Sequence[int] = ()) -> list[MemberInfo]:
        """Members of a new cluster; some have client URLs."""
        return [
            MemberInfo(
                member_id([self.network.url(port)], "etcd-cluster"),
                (self.network.url(port),),
                f"m{port}",
                (f"http://127.0.0.1:{1000 + port}",) if port in started else (),
            )
            for port in ports
        ]

    def refusal(self, waiting: Deferred[BootstrapPlan]) -> str:
        self.network.settle()
        text = str(self.failureResultOf(waiting, BootstrapError).value)
        self.assertNotIn("\n", text)
        return text

    def assert_quiet(self) -> None:
        """Check that no connection or timer is left."""
        for peers in self.network.peers.values():
            stopped = peers.stop()
            self.network.settle()
            self.successResultOf(stopped)
        self.assertEqual(self.network.reactor.getDelayedCalls(), [])
        for wire in self.network.wires:
            self.assertFalse(wire.client.connected)


class NewClusterTests(_Case):
    def test_a_single_member(self) -> None:
        """A single member sends no queries."""
        founding = self.successResultOf(self.found(self.config(1)))
        self.assertEqual(founding.member_id, self.members(1)[0].id)
        self.assertEqual(founding.hard_state, HardState(1, 0, 1))
        self.assertEqual(self.network.reactor.tcpClients, [])

    def test_all_members_start_together(self) -> None:
        """Three members that start at the same time can all start, in any order."""
        waiting = self.found(self.config(1, 2, 3))
        self.network.settle()
        founding = self.successResultOf(waiting)
        self.assertEqual(len(founding.entries), 3)
        self.assertEqual(set(founding.remotes), {each.id for each in self.members(2, 3)})
        self.assertEqual(self.network.dials, [2, 3])
        self.assert_quiet()

    def test_members_that_do_not_answer(self) -> None:
        """Members that accept connections but do not answer are queried in parallel, for a few seconds."""
        for port in (2, 3):
            self.network.add(port)
        waiting = self.found(self.config(1, 2, 3))
        self.network.reactor.advance(0)  # they are dialled, and nothing comes back
        self.network.reactor.advance(ANSWER_TIMEOUT_S - 0.1)
        self.assertNoResult(waiting)
        self.network.reactor.advance(0.2)
        self.assertEqual(len(self.successResultOf(waiting).entries), 3)

    def test_other_members_have_started(self) -> None:
        """Other members may know this one, as long as they do not know its client URLs."""
        self.serve(2, self.members(1, 2, 3, started=[2]), cluster_id(each.id for each in self.members(1, 2, 3)))
        waiting = self.found(self.config(1, 2, 3))
        self.network.settle()
        self.assertEqual(self.successResultOf(waiting).member_id, self.members(1)[0].id)
        self.assert_quiet()

    def test_started_before(self) -> None:
        """A member that has lost its log cannot start again with its old id, if another member knows it."""
        self.serve(2, self.members(1, 2, 3))
        self.serve(3, self.members(1, 2, 3, started=[1, 2, 3]))
        me = self.members(1)[0].id
        self.assertIn(f"{me:x} has already been bootstrapped", self.refusal(self.found(self.config(1, 2, 3))))
        self.assert_quiet()

    def test_invalid_answers(self) -> None:
        """Anything but a member list counts as no answer."""
        for port, body in ((2, b"[]"), (3, b"<html>"), (4, b'[{"id":1}]')):
            self.serve(port, ())
            self.network.receivers[port].members_json = lambda body=body: body  # type: ignore[misc]
        waiting = self.found(self.config(1, 2, 3, 4))
        self.network.settle()
        self.assertEqual(len(self.successResultOf(waiting).entries), 4)

    def test_invalid_options(self) -> None:
        """Contradicting options are reported before any query is sent."""
        text = self.refusal(self.found(self.config(2, 3)))
        self.assertIn("expected it to include this member's name, m1", text)
        text = self.refusal(self.found(self.config(1, 2, initial_advertise_peer_urls="http://127.0.0.1:9")))
        self.assertIn("--initial-advertise-peer-urls, http://127.0.0.1:9", text)
        self.assertEqual(self.network.dials, [])

    def test_dns_discovery(self) -> None:
        """The members are found in SRV records, and this one is recognized by its address, not by its host name."""
        config = self.config(1, initial_cluster="", discovery_srv="example.com", name="a")
        zone = {"_etcd-server._tcp.example.com": [srv("localhost", 1), srv("localhost", 2)]}
        use_name_servers(self, name_server(self, zone))
        use_hosts(self, {"localhost": ["127.0.0.1"]})
        self.patch(firststart, "in_thread", lambda reactor, function: succeed(function()))
        waiting = self.found(config)
        self.network.run(ANSWER_TIMEOUT_S + 0.1)  # the other one does not answer
        founding = self.successResultOf(waiting)
        urls = {"a": "http://localhost:1", "0": "http://localhost:2"}
        wanted = new_cluster(
            parse_cluster(",".join(f"{name}={url}" for name, url in urls.items())), "a", "etcd-cluster"
        )
        self.assertEqual(founding, wanted)

    def test_cancelled(self) -> None:
        """A start that is cancelled during the queries ends."""
        waiting = self.found(self.config(1, 2))
        self.network.reactor.advance(0)
        self.assertEqual(len(self.network.reactor.tcpClients), 1)
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        self.assertEqual(self.network.reactor.getDelayedCalls(), [])


class ExistingClusterTests(_Case):
    def existing(self, *members: int, me: int = 1, **options: str) -> Config:
        return self.config(*members, me=me, initial_cluster_state="existing", **options)

    def added(self, *ports: int) -> list[MemberInfo]:
        """Members of a running cluster; the first one was added and has not started."""
        return [MemberInfo(50 + port, (self.network.url(port),), f"m{port}" if port > 1 else "") for port in ports]

    def test_join(self) -> None:
        """The ids come from the other members, one of which is down, and the log is empty."""
        self.serve(2, self.added(1, 2, 3))
        waiting = self.found(self.existing(1, 2, 3))
        self.network.settle()
        founding = self.successResultOf(waiting)
        self.assertEqual((founding.member_id, founding.cluster_id), (51, RUNNING))
        self.assertEqual(founding.entries, ())
        self.assertEqual(founding.remotes, {52: (self.network.url(2),), 53: (self.network.url(3),)})
        self.assert_quiet()

    def test_started_before(self) -> None:
        """A member that has lost its log is refused, even if only the last answer knows that it has run."""
        self.serve(2, self.added(1, 2, 3))
        self.serve(3, [replace(each, name="m1", client_urls=("http://c",)) for each in self.added(1, 2, 3)])
        self.assertIn("tkv member replace m1", self.refusal(self.found(self.existing(1, 2, 3))))

    def test_advertised_urls_do_not_matter(self) -> None:
        """The cluster already knows the member's URLs, so they may differ from the advertised ones."""
        self.serve(2, self.added(1, 2))
        waiting = self.found(self.existing(1, 2, initial_advertise_peer_urls="http://127.0.0.1:9"))
        self.network.settle()
        self.assertEqual(self.successResultOf(waiting).member_id, 51)

    def test_no_answers(self) -> None:
        """Without other members in the options, or without an answer, the error is etcd's."""
        for config in (self.existing(1), self.existing(1, 2)):
            self.assertIn("could not retrieve cluster information", self.refusal(self.found(config)))

    def test_not_added(self) -> None:
        """A member that was not added is refused."""
        self.serve(2, self.added(2, 3))
        self.assertIn("member count is unequal", self.refusal(self.found(self.existing(1, 2, 3))))
        self.assert_quiet()

    def test_version(self) -> None:
        """A cluster of a version that this release does not know is refused."""
        self.serve(2, self.added(1, 2), version="3.8.0")
        self.assertIn("its version is 3.8.0", self.refusal(self.found(self.existing(1, 2))))
        self.serve(3, self.added(1, 3), version="3.7.0")
        waiting = self.found(self.existing(1, 3))
        self.network.settle()
        self.assertEqual(self.successResultOf(waiting).member_id, 51)

    def test_cancelled_during_a_query(self) -> None:
        """A cancellation ends the query that is waiting for its answer."""
        self.serve(2, self.added(1, 2))

        def version() -> bytes:
            waiting.cancel()
            return b"{}"

        self.network.receivers[2].version_json = version  # type: ignore[method-assign]
        waiting = self.found(self.existing(1, 2))
        self.network.settle()
        self.failureResultOf(waiting, CancelledError)
        self.network.settle()
        self.assertEqual(self.network.dials, [2])
        self.assert_quiet()

    def test_joining_works_over_tls(self) -> None:
        """Joining works over TLS, and answers from a member with a disallowed certificate name are ignored."""
        made = ensure_certificates(self.mktemp())
        config = TLSConfig(str(made.peer.certificate), str(made.peer.key), str(made.ca.certificate), True)
        reactor = self.network.reactor
        self.network.tls = (
            ServerContext(config, reactor, ("http/1.1",)),
            ClientContext(config, reactor, ("http/1.1",)),
        )
        self.serve(2, self.added(1, 2))
        waiting = self.found(self.existing(1, 2))
        self.network.settle()
        self.assertEqual(self.successResultOf(waiting).member_id, 51)
        picky = replace(config, allowed_common_names=("somebody",))
        self.network.tls = (self.network.tls[0], ClientContext(picky, reactor, ("http/1.1",)))
        waiting = self.found(self.existing(1, 2))
        self.assertIn("could not retrieve cluster information", self.refusal(waiting))


class CreateLogTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = Path(self.mktemp()) / "data" / "wal"
        self.founding = new_cluster(parse_cluster("a=https://10.0.0.1:1,b=https://10.0.0.2:1"), "a", "t")

    def location(self, disk: Any = None) -> WALDirectory:
        return WALDirectory(self.directory, disk or Disk(), keyring=None)

    def open(self) -> tuple[Metadata, HardState, Any]:
        wal, recovered = WAL.open(self.directory, segment_bytes=SEGMENT_BYTES, keyring=None)
        wal.close()
        return Metadata.FromString(recovered.metadata), recovered.hard_state, recovered.entries

    def test_new_cluster(self) -> None:
        """The log has the ids and the first entries, which are committed."""
        create_wal(self.location(), self.founding)
        metadata, hard_state, entries = self.open()
        self.assertEqual((metadata.NodeID, metadata.ClusterID), self.founding[:2])
        self.assertEqual((hard_state, entries), (self.founding.hard_state, list(self.founding.entries)))
        self.assertEqual([path.name for path in self.directory.parent.iterdir()], ["wal"])
        self.assertRaises(FileExistsError, create_wal, self.location(), self.founding)

    def test_joining(self) -> None:
        """The log of a joining member has only its ids."""
        create_wal(self.location(), BootstrapPlan(5, 6, (), HardState(), {}))
        metadata, hard_state, entries = self.open()
        self.assertEqual((metadata.NodeID, metadata.ClusterID, hard_state, entries), (5, 6, HardState(), []))

    def test_an_interrupted_creation(self) -> None:
        """After an interruption at any point there is no log, and the next start creates it."""
        for call, error in (("allocate", errno.ENOSPC), ("write", errno.ENOSPC), ("sync_data", errno.EIO)):
            disk = FaultyDisk()
            disk.fail(call, error)
            self.assertRaises((DiskFullError, WALFailedError), create_wal, self.location(disk), self.founding)
            self.assertFalse(WAL.exists(self.directory), call)
        create_wal(self.location(), self.founding)
        self.assertEqual(len(self.open()[2]), 2)

    def test_empty_directory(self) -> None:
        """An existing empty directory is used."""
        self.directory.mkdir(parents=True)
        create_wal(self.location(), self.founding)
        self.assertEqual(len(self.open()[2]), 2)


class ForceAloneTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = Path(self.mktemp())
        self.history = log(*THREE, b"one", b"two")
        wal = WAL.create(self.directory, b"meta", segment_bytes=SEGMENT_BYTES, keyring=None)
        wal.append(HardState(2, 3, 4), self.history)
        wal.close()

    def force(self) -> Any:
        wal, recovered = WAL.open(self.directory, segment_bytes=SEGMENT_BYTES, keyring=None)
        membership = Replay().apply(self.history[:3]).members
        try:
            return force_alone(wal, recovered, membership, 3, 1, urls(1))
        finally:
            wal.close()

    def test_is_durable(self) -> None:
        """The returned log is the one that the next start reads. Repeating the call adds nothing."""
        forced = self.force()
        self.assertEqual(forced.hard_state, HardState(2, 3, 7))
        self.assertEqual(forced.entries[:5], self.history)
        self.assertEqual(list(Replay().apply(forced.entries).members.members), [1])
        wal, recovered = WAL.open(self.directory, segment_bytes=SEGMENT_BYTES, keyring=None)
        wal.close()
        self.assertEqual((recovered.hard_state, recovered.entries), (forced.hard_state, forced.entries))
        self.assertEqual(self.force(), recovered)

    def test_replaced_entry(self) -> None:
        """A replaced entry is also replaced on disk."""
        wal, _ = WAL.open(self.directory, segment_bytes=SEGMENT_BYTES, keyring=None)
        self.history += log(remove(1), b"three", first=6)
        wal.append(None, self.history[5:])
        wal.close()
        forced = self.force()
        self.assertEqual([entry.data for entry in forced.entries[3:7]], [b"one", b"two", b"", b"three"])
        wal, recovered = WAL.open(self.directory, segment_bytes=SEGMENT_BYTES, keyring=None)
        wal.close()
        self.assertEqual(recovered.entries, forced.entries)
