"""Members that exchange messages over a simulated network."""

import ssl
from dataclasses import replace
from pathlib import Path

from twisted.internet.address import IPv4Address
from twisted.internet.error import NoRouteError
from twisted.internet.interfaces import IReactorPluggableNameResolver
from twisted.internet.protocol import ServerFactory
from twisted.logger import capturedLogs
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import directlyProvides

from tests.support.members.peernet import CLUSTER, Network, pieces
from tests.support.protocols.fakes import FakeSocket, Recorder
from tests.support.security.pki import ensure_certificates
from tests.support.security.revocation import revocation_list
from tests.support.selection import slow
from tests.unit.protocols.peer.network import APPEND, HEARTBEAT, VOTE, NetworkCase, append, snapshot
from twistedkv.protocols.http1.bodies import chunk
from twistedkv.protocols.peer import context, pipeline, streams
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.protocols.peer.msgappv2 import MessageEncoder, StreamKind
from twistedkv.protocols.peer.peers import MAX_REMOTES
from twistedkv.protocols.peer.pipeline import MAX_QUEUED
from twistedkv.protocols.peer.site import MAX_SNAPSHOTS
from twistedkv.protocols.peer.streams import MAX_WAITING, READ_TIMEOUT_S, loss_reason
from twistedkv.protocols.sockets.reasons import TIMED_OUT
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.protocols.tls.revocation import INTERVAL_S
from twistedkv.raft.messages import Entry, Message, MessageType


def proposal(size_bytes: int) -> Message:
    return Message(MessageType.PROPOSE, 2, 1, entries=[Entry(0, 0, bytes(size_bytes))])


class OneAddress:
    """Resolves every name to 127.0.0.1."""

    def resolveHostName(self, receiver, name, portNumber):  # noqa: N803
        receiver.resolutionBegan(None)
        receiver.addressResolved(IPv4Address("TCP", "127.0.0.1", portNumber))
        receiver.resolutionComplete()


class StreamTests(NetworkCase):
    def test_messages_arrive(self) -> None:
        """Messages arrive in the order of each stream."""
        self.network.introduce()
        sent = [append(2, 1, 0), Message(HEARTBEAT, 2, 1, 3), append(2, 1, 1, 3), Message(VOTE, 2, 1, 4, 3, 4)]
        self.one.send(sent)
        self.network.settle()
        for kinds in ({APPEND}, {HEARTBEAT, VOTE}):
            expected = [message for message in sent if message.type in kinds]
            self.assertEqual([message for message in self.second.messages if message.type in kinds], expected)
        self.assertEqual(self.second.messages.__len__(), 4)
        self.assertEqual(self.network.observers[2].active, {(1, kind) for kind in StreamKind})
        self.assertEqual(self.network.observers[1].failed_sends, 0)

    def test_one_write_a_stream(self) -> None:
        """Messages that are sent together leave in one write per stream, before ``send`` returns."""
        self.network.introduce()
        before = self.sends()
        self.one.send([append(2, 1, index) for index in range(20)] + [Message(HEARTBEAT, 2, 1, 3)] * 5)
        self.assertEqual(sum(self.sends()) - sum(before), 2)

    def test_posts_until_there_are_streams(self) -> None:
        """Messages are posted until the other member has opened its streams."""
        self.one.set_peer(2, [self.network.url(2)])  # two knows nobody, so nobody reads from one
        self.one.send([append(2, 1, 0), Message(HEARTBEAT, 2, 1, 3)])
        self.network.settle()
        self.assertEqual({message.type for message in self.second.messages}, {APPEND, HEARTBEAT})

    def test_responding_to_unknown_members(self) -> None:
        """A member that knows no peers can respond to a sender at the URL in its request."""
        self.one.set_peer(2, [self.network.url(2)])
        self.one.send([Message(HEARTBEAT, 2, 1, 3)])
        self.network.settle()
        self.two.send([Message(MessageType.HEARTBEAT_RESPONSE, 1, 2, 3)])
        self.network.settle()
        self.assertEqual([message.type for message in self.first.messages], [MessageType.HEARTBEAT_RESPONSE])

    def test_streams_outlive_silence(self) -> None:
        """Idle streams are kept alive, and peers are probed."""
        self.network.introduce()
        dials = len(self.network.dials)
        self.network.run(30)
        self.assertEqual(len(self.network.dials), dials)
        self.assertEqual(self.network.observers[1].active, {(2, kind) for kind in StreamKind})
        trips = self.network.observers[1].trips
        self.assertGreaterEqual(len(trips), 6)
        self.assertTrue(all(abs(drift_s) < 0.2 for _, _, drift_s in trips))
        self.assertEqual((self.first.messages, self.second.messages), ([], []))
        self.assertEqual(self.one.active_since(2), 0.0)

    def test_version_and_features_are_reported(self) -> None:
        self.network.introduce()
        expected = PeerVersion(major=3, minor=5, is_ours=True, has_extensions=True, adds_times=True)
        self.assertEqual(self.one.version(2), expected)

    def test_error_at_the_loss_of_a_stream(self) -> None:
        """The stream is opened again, even if reporting its loss has failed."""
        self.network.introduce()
        patch = self.patch(self.network.observers[2], "stream_active", lambda *_: 1 / 0)
        self.network.break_all()
        patch.restore()
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 2)
        self.network.observers[2].active.clear()
        self.network.run(1)
        self.assertEqual(self.network.observers[2].active, {(1, kind) for kind in StreamKind})

    def test_silent_peer_is_given_up(self) -> None:
        """A stream without keepalives is closed and opened again."""
        self.network.introduce()
        wires, self.network.wires = self.network.wires, []  # nothing is carried any more
        self.network.partition(2)
        self.network.reactor.pump([0.5] * 13)
        for wire in wires:
            wire.client.turn()
        self.network.run(1)
        self.assertEqual(self.network.observers[1].active, set())
        self.assertIsNone(self.one.active_since(2))
        self.network.cut.clear()
        self.network.run(2)
        self.assertEqual(self.network.observers[1].active, {(2, kind) for kind in StreamKind})
        self.assertGreater(READ_TIMEOUT_S, 4)

    def test_timeout_of_a_connection_is_logged_once(self) -> None:
        """While a firewall drops a peer's packets, each stream has one warning, which names the cause."""
        with capturedLogs() as events:
            self.one.set_peer(2, [self.network.url(2)])
            self.network.reactor.pump([0.1] * 300)  # No attempt to connect gets an answer.
        self.network.reactor.tcpClients.clear()
        warnings = [(event["kind"], event["text"]) for event in events if "kind" in event]
        self.assertCountEqual(warnings, [(kind.value, TIMED_OUT) for kind in StreamKind])

    def test_lost_streams_come_back(self) -> None:
        """After connections are lost, Raft is notified and the streams are open again within a second."""
        self.network.introduce()
        self.network.break_all()
        self.assertIn(2, self.first.lost)
        self.assertIsNone(self.one.version(2))  # it may come back as another one
        self.network.run(1)
        self.one.send([append(2, 1, 0)])
        self.network.settle()
        self.assertEqual(len(self.second.messages), 1)
        self.assertEqual(self.network.observers[2].active, {(1, kind) for kind in StreamKind})

    def test_dead_peer_is_reported_at_once(self) -> None:
        """Its connections are closed, and the next one is refused."""
        self.network.introduce()
        self.network.run(1)
        self.network.partition(2)
        self.network.partition(1)
        self.network.break_all()
        self.network.settle()
        self.assertEqual(set(self.first.refusals), {2})

    def test_refusal_by_a_host_name_is_reported_soon(self) -> None:
        """Twisted would wait 0.3 s for a further address."""
        self.network.reactor.nameResolver = OneAddress()
        directlyProvides(self.network.reactor, IReactorPluggableNameResolver)
        self.one.set_peer(3, ["http://m3:3"])
        self.network.settle()
        self.network.reactor.advance(0.05)
        self.assertEqual(set(self.first.refusals), {3})

    def test_an_address_without_a_route_counts_as_a_refusal(self) -> None:
        """It may hide the refusal at another address of the same name."""
        self.one.set_peer(3, [self.network.url(3)])
        self.network.reactor.advance(0)
        _, _, factory, *_ = self.network.reactor.tcpClients[0]
        factory.clientConnectionFailed(None, Failure(NoRouteError()))
        self.assertEqual(self.first.refusals, [3])
        del self.network.reactor.tcpClients[0]

    def test_lost_connections_are_no_refusal(self) -> None:
        self.network.introduce()
        self.network.run(1)
        self.network.break_all()
        self.network.run(1)
        self.assertEqual(self.first.refusals, [])

    def test_peer_with_a_stream_is_not_dead(self) -> None:
        """A firewall refuses connections in one direction only, and messages take the other."""
        self.network.introduce()
        self.network.partition(2)
        self.network.break_all()
        self.network.run(1)
        self.first.refusals.clear()
        self.network.run(10)
        self.assertEqual((self.network.dials[-1], self.first.refusals), (2, []))

    def test_redials_are_paced(self) -> None:
        """Reconnecting to a dead peer starts with ten attempts per second and becomes slower."""
        self.one.set_peer(2, [self.network.url(2)])
        self.network.partition(2)
        self.network.run(1)
        self.assertLessEqual(len(self.network.dials), 2 * 10)
        before = len(self.network.dials)
        self.network.run(10)
        self.assertLessEqual(len(self.network.dials) - before, 2 * 11 + 5)  # and some probes

    def test_other_url_is_tried(self) -> None:
        """If one of a member's URLs fails, another one is used."""
        self.network.partition(3)
        self.one.set_peer(2, [self.network.url(3), self.network.url(2)])
        self.two.set_peer(1, [self.network.url(1)])
        self.network.run(1)
        self.assertEqual(self.network.observers[1].active, {(2, kind) for kind in StreamKind})

    def test_peer_that_does_not_read(self) -> None:
        """Messages for a slow peer are queued up to a limit; others are dropped and reported to Raft."""
        self.network.introduce()
        for wire in self.network.wires:
            wire.client.room = wire.server.room = 0
        self.one.send([append(2, 1, index) for index in range(MAX_WAITING)])
        self.assertEqual(self.first.lost, [])
        self.one.send([append(2, 1, index) for index in range(MAX_WAITING + 10)])
        self.assertEqual(self.first.lost, [2])
        self.assertGreaterEqual(self.network.observers[1].failed_sends, 10)
        for wire in self.network.wires:
            wire.client.room = wire.server.room = 1 << 40
        self.network.settle()
        received = [message.index for message in self.second.messages]
        self.assertEqual(received[:MAX_WAITING], list(range(MAX_WAITING)))

    def test_large_messages_for_a_peer_that_does_not_read(self) -> None:
        """The queue is limited in bytes, too. One message may have any size."""
        self.patch(streams, "MAX_WAITING_BYTES", 1_000_000)
        self.network.introduce()
        for sizes, failed_sends in (([300_000] * 10, 6), ([300_000, 2_000_000], 6)):
            for wire in self.network.wires:
                wire.client.room = wire.server.room = 0
            for size_bytes in sizes:
                self.one.send([proposal(size_bytes)])
            self.assertEqual(self.network.observers[1].failed_sends, failed_sends)
            for wire in self.network.wires:
                wire.client.room = wire.server.room = 1 << 40
            self.network.settle()
        self.assertEqual(len(self.second.messages), 6)

    def test_unread_stream(self) -> None:
        """A peer that does not read for 30 seconds is disconnected. A slow link may need a good part of that."""
        self.network.introduce()
        for wire in self.network.wires:
            wire.server.room = 0
        self.one.send([append(2, 1, 0)])
        self.network.run(32)
        self.assertIn(2, self.first.lost)

    def test_removed_peer_is_left_alone(self) -> None:
        """After ``remove_peer`` all connections are closed and nothing is sent."""
        self.network.introduce()
        self.one.remove_peer(2)
        self.network.settle()
        self.one.send([append(2, 1, 0)])
        self.network.run(1)
        self.assertEqual(self.second.messages, [])
        self.assertNotIn(2, self.one.links)

    def test_new_urls_replace_old_ones(self) -> None:
        """Setting the same URLs changes nothing; new ones are used."""
        self.network.introduce()
        dials = len(self.network.dials)
        self.one.set_peer(2, [self.network.url(2)])
        self.network.settle()
        self.assertEqual(len(self.network.dials), dials)
        self.network.add(3)
        self.one.set_peer(2, [self.network.url(3)])
        self.network.settle()
        self.assertEqual(self.network.dials[-1], 3)

    def test_removed_member_is_notified(self) -> None:
        """A member whose stream is refused with 410 learns that it was removed."""
        self.first.removed_members.add(2)
        self.two.set_peer(1, [self.network.url(1)])
        self.network.settle()
        self.assertGreaterEqual(self.second.told_removed, 1)
        dials = len(self.network.dials)
        self.network.run(1)
        self.assertEqual(len(self.network.dials), dials)

    def test_removed_member_is_not_heard(self) -> None:
        """A post from a removed member is refused, and tells it of its removal."""
        self.first.removed_members.add(2)
        self.two.add_remote(1, [self.network.url(1)])
        self.two.send([Message(VOTE, 1, 2, 9)])
        self.network.settle()
        self.assertEqual(self.first.messages, [])
        self.assertEqual((self.second.told_removed, self.second.lost), (1, [1]))

    def test_another_cluster_is_not_heard(self) -> None:
        """Members of different clusters exchange no messages."""
        self.network.add(3, cluster=0xC2)
        self.one.set_peer(3, [self.network.url(3)])
        self.network.peers[3].set_peer(1, [self.network.url(1)])
        self.network.settle()
        self.one.send([Message(VOTE, 3, 1, 9)])
        self.network.run(1)
        self.assertEqual(self.network.receivers[3].messages, [])
        self.assertEqual(self.network.observers[3].active | self.network.observers[1].active, set())
        self.assertIn(3, self.first.lost)

    def test_full_pipeline_drops(self) -> None:
        """Posts are queued up to a limit; others are dropped and reported to Raft."""
        self.one.set_peer(2, [self.network.url(2)])
        self.one.send([Message(HEARTBEAT, 2, 1, 3)] * (MAX_QUEUED + 10))
        self.assertEqual(self.first.lost, [2])
        self.network.settle()
        self.assertEqual(len(self.second.messages), MAX_QUEUED + 4)

    def test_large_posts(self) -> None:
        """The queue is limited in bytes, too, and has room again when they are sent."""
        self.patch(pipeline, "MAX_QUEUED_BYTES", 100_000)
        self.one.set_peer(2, [self.network.url(2)])
        for rounds in (1, 2):
            self.one.send([proposal(30_000)] * 20)
            self.network.settle()
            self.assertEqual(len(self.second.messages), rounds * (pipeline.IN_FLIGHT + 3))

    def test_senders_in_metrics(self) -> None:
        """Only a limited number of the IDs that posted messages claim become labels."""
        self.patch(context, "MAX_SENDER_LABELS", 3)
        labels: set[int] = set()
        self.patch(self.network.observers[2], "received_bytes", lambda member_id, count: labels.add(member_id))
        self.one.set_peer(2, [self.network.url(2)])
        self.one.send([Message(HEARTBEAT, 2, sender, 3) for sender in range(100, 120)])
        self.network.settle()
        self.assertEqual((len(self.second.messages), len(labels - {0})), (20, 3))

    def test_lost_posts_are_reported(self) -> None:
        """A failed post is reported to Raft."""
        self.network.partition(2)
        self.one.set_peer(2, [self.network.url(2)])
        self.one.send([Message(HEARTBEAT, 2, 1, 3)])
        self.network.settle()
        self.assertEqual(self.first.lost, [2])

    def test_certificate_of_another_authority(self) -> None:
        """The log says which certificates members need."""
        error = ssl.SSLCertVerificationError(1, "certificate verify failed")
        error.verify_message = "self-signed certificate in certificate chain"
        text = loss_reason(Failure(error))
        self.assertIn("refused: self-signed certificate in certificate chain; members need certificates", text)
        self.assertEqual(loss_reason(Failure(ConnectionResetError("reset"))), "reset")

    def test_remotes_are_bounded(self) -> None:
        """The number of remembered unknown senders is limited, and invalid URLs are ignored."""
        self.one.add_remote(99, ["nonsense"])
        for stranger in range(100, 100 + 2 * MAX_REMOTES):
            self.one.add_remote(stranger, ["http://127.0.0.1:9"])
        self.assertEqual(len(self.one._remotes), MAX_REMOTES)

    def test_any_member_is_accepted(self) -> None:
        """A member that has lost the list of members connects to each one that connects to it."""
        lost = self.network.add(3, accepts_any_member=True)
        self.one.set_peer(3, [self.network.url(3)])
        self.network.run(2)
        self.assertIsNotNone(lost.active_since(1))

    def test_throttling_shows_as_lag(self) -> None:
        """That holds even if a tick's interval is nearly a multiple of the period in which the process runs."""
        for _ in range(200):
            self.network.reactor.advance(0.28)
        self.assertGreater(max(self.network.observers[1].lags_s), 0.2)

    def test_clock_drift_is_seen(self) -> None:
        """Probes detect a peer whose clock is wrong."""
        self.network.add(3, wall_s=lambda: self.network.reactor.seconds() + 100)
        self.network.introduce()
        self.network.run(10)
        drifts_s = {member: drift_s for member, _, drift_s in self.network.observers[1].trips}
        self.assertAlmostEqual(drifts_s[2], 0, delta=0.5)
        self.assertAlmostEqual(drifts_s[3], 100, delta=0.5)

    def test_clock_is_known_from_the_first_connection_on(self) -> None:
        """It is also known after the peer has become unreachable."""
        self.network.add(3, wall_s=lambda: self.network.reactor.seconds() + 100)
        self.assertIsNone(self.one.wall_s(3))
        self.network.introduce()
        self.network.partition(3)
        self.network.run(60)
        self.assertAlmostEqual(self.one.wall_s(3), self.network.reactor.seconds() + 100, delta=0.5)


class SnapshotTests(NetworkCase):
    def test_snapshot_arrives_whole(self) -> None:
        """A snapshot's database arrives unchanged, and the sender learns of the success."""
        self.network.introduce()
        self.one.send_snapshot(snapshot(2, 1), pieces(50, 100_000), 0xABCDEF)
        self.network.settle()
        (sink,) = self.second.sinks
        self.assertEqual(sink.content, b"".join(pieces(50, 100_000)()))
        self.assertEqual(self.second.messages, [snapshot(2, 1)])
        self.assertEqual(self.second.checksums, [0xABCDEF])
        self.assertEqual(self.first.snapshots, [(2, True)])
        self.assertEqual(self.network.observers[1].snapshots, [("sending", 2, None), ("sent", 2, True)])
        self.assertEqual(self.network.observers[2].snapshots, [("receiving", 1, None), ("received", 1, True)])

    def test_too_many_snapshots(self) -> None:
        """A further snapshot is refused, until the others have ended."""
        self.network.introduce()
        self.second.slow_sinks = True
        for _ in range(MAX_SNAPSHOTS + 1):
            self.one.send_snapshot(snapshot(2, 1), pieces(1, 100), 0)
        self.network.settle()
        self.assertEqual((len(self.second.sinks), self.first.snapshots), (MAX_SNAPSHOTS, [(2, False)]))
        self.second.slow_sinks = False
        for sink in self.second.sinks:
            sink.taken()
        self.one.send_snapshot(snapshot(2, 1), pieces(1, 100), 0)
        self.network.settle()
        self.assertEqual(self.first.snapshots[1:], (MAX_SNAPSHOTS + 1) * [(2, True)])

    def test_slow_disk_slows_the_sender(self) -> None:
        """If the receiver's disk is slow, the sender stops reading the database, so neither buffers much."""
        self.network.introduce()
        read: list[int] = []
        self.second.slow_sinks = True
        parts = pieces(60, 100_000)

        def counted() -> object:
            for part in parts():
                read.append(len(part))
                yield part

        for wire in self.network.wires:
            wire.client.room = 1 << 40
        self.one.send_snapshot(snapshot(2, 1), counted, 0xABCDEF)  # type: ignore[arg-type]
        self.network.reactor.advance(0)
        self.network._connect()
        post = self.network.wires[-1]
        post.client.room = 500_000
        self.network.settle()
        self.assertLess(sum(read), 2_500_000)  # of 6 MB
        (sink,) = self.second.sinks
        self.assertLess(len(sink.content), 500_000)
        post.client.room = 1 << 40
        for _ in range(300):
            sink.taken()
            self.network.settle_once()
            self.network.reactor.advance(0)
        self.assertEqual(self.first.snapshots, [(2, True)])
        self.assertEqual(sink.content, b"".join(parts()))

    def test_failure_to_save_is_reported(self) -> None:
        """If saving fails, the snapshot is aborted and the sender is notified."""
        self.network.introduce()
        self.second.slow_sinks = True
        self.one.send_snapshot(snapshot(2, 1), pieces(3, 1000), 0xABCDEF)
        self.network.settle()
        (sink,) = self.second.sinks
        assert sink.waiting is not None
        sink.waiting.errback(OSError("no space left on device"))
        self.network.settle()
        self.assertTrue(sink.aborted)
        self.assertEqual(self.first.snapshots, [(2, False)])
        self.assertEqual(self.second.messages, [])

    def test_cut_snapshot_is_aborted(self) -> None:
        """If the connection is lost, both sides abort the snapshot."""
        self.network.introduce()
        self.second.slow_sinks = True
        self.one.send_snapshot(snapshot(2, 1), pieces(300, 100_000), 0xABCDEF)
        self.network.settle()
        self.network.break_all()
        self.network.settle()
        self.assertTrue(self.second.sinks[0].aborted)
        self.assertEqual(self.first.snapshots, [(2, False)])
        self.assertEqual(self.second.messages, [])

    def test_new_url_is_a_failed_delivery(self) -> None:
        """Changing a member's URLs aborts a snapshot in progress, and the sender is notified."""
        self.network.introduce()
        self.second.slow_sinks = True
        self.one.send_snapshot(snapshot(2, 1), pieces(50, 100_000), 0xABCDEF)
        self.network.settle()
        self.one.set_peer(2, [self.network.url(2)])  # the same as before: it goes on
        self.network.settle()
        self.assertEqual(self.first.snapshots, [])
        self.one.set_peer(2, [self.network.url(3), self.network.url(2)])
        self.network.settle()
        self.assertEqual(self.first.snapshots, [(2, False)])
        self.assertEqual(self.second.messages, [])

    def test_unreadable_database_is_a_failed_delivery(self) -> None:
        """If the sender cannot read its database, the receiver does not take the part for a complete one."""

        def broken() -> object:
            yield b"x" * 1000
            raise OSError("input/output error")

        self.network.introduce()
        self.one.send_snapshot(snapshot(2, 1), broken, 0xABCDEF)  # type: ignore[arg-type]
        self.network.settle()
        self.assertEqual(self.first.snapshots, [(2, False)])
        self.assertTrue(self.second.sinks[0].aborted)
        self.assertEqual(self.second.messages, [])

    def test_unreachable_and_unknown_members_fail(self) -> None:
        """Sending a snapshot to an unknown or dead member fails."""
        self.network.partition(2)
        self.one.set_peer(2, [self.network.url(2)])
        self.one.send_snapshot(snapshot(2, 1), pieces(1, 1), 0xABCDEF)
        self.one.send_snapshot(snapshot(9, 1), pieces(1, 1), 0xABCDEF)
        self.network.settle()
        self.assertEqual(sorted(self.first.snapshots), [(2, False), (9, False)])


class RawStreamTests(NetworkCase):
    """Malformed data from a peer."""

    def open(self, kind: StreamKind) -> FakeSocket:
        """Open member 1's stream from a fake member 2; returns the socket."""
        script = Recorder(lambda data: HEAD if b"GET /raft/stream/%b/" % kind.value.encode() in data else b"")
        self.network.reactor.tcpServers.clear()
        self.network.reactor.listenTCP(2, Scripted(script))
        self.one.set_peer(2, [self.network.url(2)])
        self.network.reactor.advance(0)
        self.network._connect()
        self.network.settle()
        sockets = [wire.server for wire in self.network.wires if wire.server.connected]
        path = b"/%b/" % kind.value.encode()
        return next(each for each in sockets if isinstance(each.protocol, Recorder) and path in each.protocol.received)

    def test_garbage_on_a_stream_cuts_it(self) -> None:
        """Malformed frames and wrong senders close the connection, and nothing reaches Raft."""
        other = Message(HEARTBEAT, 1, 3, 9)
        for kind, data in (
            (StreamKind.APPENDS, b"\x07garbage"),
            (StreamKind.MESSAGES, b"\xff" * 16),
            (StreamKind.MESSAGES, MessageEncoder().encode(other)),
            (StreamKind.MESSAGES, MessageEncoder().encode(snapshot(1, 2))),
        ):
            socket = self.open(kind)
            socket.write(chunk(data))
            self.network.settle()
            self.assertFalse(socket.connected, data)
            self.one.remove_peer(2)
            self.network.settle()
        self.assertEqual(self.first.messages, [])
        self.assertGreaterEqual(self.network.observers[1].failed_receives, 4)

    def test_messages_before_garbage_arrive(self) -> None:
        """Valid messages before malformed data are delivered, even if they are read together with that data."""
        valid = Message(HEARTBEAT, 1, 2, 9)
        socket = self.open(StreamKind.MESSAGES)
        socket.write(chunk(MessageEncoder().encode(valid) + b"\xff" * 16))
        self.network.settle()
        self.assertFalse(socket.connected)
        self.assertEqual(self.first.messages, [valid])

    def test_forwarded_requests_keep_their_sender(self) -> None:
        """Proposals, reads and leader transfers may be forwarded for a third member."""
        socket = self.open(StreamKind.MESSAGES)
        kinds = (MessageType.PROPOSE, MessageType.READ_INDEX, MessageType.TRANSFER_LEADER)
        for kind in kinds:
            socket.write(chunk(MessageEncoder().encode(Message(kind, 1, 3))))
        self.network.settle()
        self.assertEqual([message.type for message in self.first.messages], list(kinds))

    def test_message_for_another_is_dropped(self) -> None:
        """A message to another member is ignored, and the stream continues."""
        socket = self.open(StreamKind.MESSAGES)
        for to in (7, 1):
            socket.write(chunk(MessageEncoder().encode(Message(HEARTBEAT, to, 2, 3))))
        self.network.settle()
        self.assertEqual([message.to for message in self.first.messages], [1])


HEAD = (
    b"HTTP/1.1 200 OK\r\nX-Server-Version: 3.5.1\r\nX-Etcd-Cluster-ID: %x\r\nTransfer-Encoding: chunked\r\n\r\n"
    % CLUSTER
)


class Scripted(ServerFactory):
    """Creates a recorder with the same script for each connection."""

    def __init__(self, script: Recorder) -> None:
        self._script = script

    def buildProtocol(self, addr: object) -> Recorder:
        return Recorder(self._script.reply)


class SecureTests(SynchronousTestCase):
    def test_revoked_during_an_outgoing_handshake(self) -> None:
        """A handshake that this member has begun before the peer's certificate was revoked fails."""
        made, network, revoked = ensure_certificates(self.mktemp()), Network(), Path(self.mktemp())
        revoked.write_bytes(revocation_list())
        config = TLSConfig(str(made.peer.certificate), str(made.peer.key), str(made.ca.certificate), True)
        for member, own in {1: replace(config, crl_file=str(revoked)), 2: config}.items():
            network.tls = tuple(kind(own, network.reactor, ("http/1.1",)) for kind in (ServerContext, ClientContext))
            network.add(member)
        network.peers[1].set_peer(2, [network.url(2)])
        network.peers[1].send([Message(VOTE, 2, 1, 9)])
        network.reactor.advance(0)
        network._connect()
        revoked.write_bytes(revocation_list(made.peer.certificate))
        network.reactor.advance(INTERVAL_S)
        network.settle()
        self.assertEqual(network.receivers[2].messages, [])
        for peers in network.peers.values():
            peers.stop()
            network.settle()
        self.assertEqual(network.peers[1]._context.dialer.secured, set())

    @slow
    def test_mutual_tls(self) -> None:
        """With certificates from the same CA, members communicate over TLS; others are refused."""
        made = ensure_certificates(self.mktemp())
        network = Network()
        config = TLSConfig(str(made.peer.certificate), str(made.peer.key), str(made.ca.certificate), True)
        server = ServerContext(config, network.reactor, ("http/1.1",))
        network.tls = (server, ClientContext(config, network.reactor, ("http/1.1",)))
        network.add(1)
        network.add(2)
        picky = replace(config, allowed_common_names=("somebody",))
        network.tls = tuple(
            context(picky, network.reactor, ("http/1.1",)) for context in (ServerContext, ClientContext)
        )
        refused = network.add(3)
        foreign = ensure_certificates(self.mktemp())
        config = TLSConfig(str(foreign.peer.certificate), str(foreign.peer.key), str(foreign.ca.certificate), True)
        served = ServerContext(config, network.reactor, ("http/1.1",))
        network.tls = (served, ClientContext(config, network.reactor, ("http/1.1",)))
        network.add(4)
        network.introduce()
        network.peers[1].send([append(2, 1, 0), Message(VOTE, 3, 1, 9), Message(VOTE, 4, 1, 9)])
        network.peers[4].send([Message(VOTE, 1, 4, 9), Message(VOTE, 2, 4, 9)])
        refused.send([Message(VOTE, 1, 3, 9)])
        network.run(0.2)
        self.assertEqual([message.type for message in network.receivers[2].messages], [APPEND])
        self.assertEqual(network.receivers[1].messages, [])
        self.assertEqual(network.receivers[3].messages, [])  # it does not allow our name
        self.assertEqual(network.observers[4].active, set())
        for peers in network.peers.values():
            stopped = peers.stop()
            network.settle()
            self.successResultOf(stopped)
        self.assertEqual(network.reactor.getDelayedCalls(), [])
