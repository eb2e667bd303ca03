"""Sending snapshots: copies are made one at a time, and the log is kept for the receiver."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import google_crc32c
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.nopeers import NoPeers
from tests.support.members.station import HeldWorker, Station, UnreadableMemory
from tests.support.members.wires import founder
from twistedkv.raft.messages import Message, MessageType
from twistedkv.server.etcdfiles.bbolt import BoltReader
from twistedkv.server.etcdfiles.database import TIMES
from twistedkv.server.snapshot.catchup import CatchUps
from twistedkv.server.snapshot.sender import SNAPSHOT_RETRY_S, OutgoingSnapshots
from twistedkv.state.cluster.levels import FIRST_LEVEL
from twistedkv.state.v2.text import decode
from twistedkv.storage.backend import BackendError

ME, OTHER, THIRD = 1, 2, 3
CATCH_UP = 5


class Deliveries(NoPeers):
    """Records snapshots to be sent."""

    def __init__(self, receiver: Any) -> None:
        super().__init__(receiver)
        self.snapshots: list[tuple[Message, Callable[[], Iterator[bytes]], int]] = []

    def send_snapshot(self, message: Message, chunks: Callable[[], Iterator[bytes]], crc32c: int) -> None:
        self.snapshots.append((message, chunks, crc32c))


class OutgoingTests(SynchronousTestCase):
    """A member whose state is copied for two others."""

    def setUp(self) -> None:
        self.clock = Clock()
        options = {"snapshot-catchup-entries": str(CATCH_UP)}
        self.station = Station(ME, Path(self.mktemp()), [founder(ME)], options)
        self.backend = self.station.backend = UnreadableMemory()
        self.member = self.station.open(self.clock, NoPeers)
        self.member.start()
        self.clock.advance(0)
        self.clock.advance(0)
        self.peers = Deliveries(None)
        self.is_wanted = True
        self.failed: list[int] = []
        self.copies = Path(self.mktemp())
        self.copies.mkdir()
        self.outgoing = self.make(self.copies)
        assert isinstance(self.station.worker, HeldWorker)
        self.worker = self.station.worker
        self.put(3)

    def tearDown(self) -> None:
        self.outgoing.stop()
        self.worker.release()
        self.successResultOf(Deferred.fromCoroutine(self.member.stop()))
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.assertEqual(list(self.copies.iterdir()), [])

    def make(self, directory: Path) -> OutgoingSnapshots:
        return OutgoingSnapshots(
            self.member.state,
            directory,
            CatchUps(self.member.wal.node, self.member.wal.compactor, self.member.lifecycle.later),
            self.peers,
            lambda member: True,
            lambda message: self.is_wanted,
            self.failed.append,
            self.member.lifecycle.later,
        )

    def put(self, count: int) -> None:
        for _ in range(count):
            self.station.put(b"k")
            self.clock.advance(0)

    def send(self, member: int = OTHER) -> Message:
        message = Message(MessageType.SNAPSHOT, member, sender=ME, term=self.member.wal.node.term)
        self.outgoing.send(message)
        return message

    def assert_log_kept(self, kept: bool) -> None:
        """Check whether the log is kept or compacted after many writes."""
        self.put(3 * CATCH_UP)
        held = self.member.wal.node.log.last_index - self.member.wal.node.log.compacted
        self.assertEqual(held > 2 * CATCH_UP + 1, kept, held)

    def test_a_copy_is_sent(self) -> None:
        """The complete state is sent, with index, members and checksum."""
        message = self.send()
        ((sent, chunks, crc32c),) = self.peers.snapshots
        self.assertIs(sent, message)
        assert message.snapshot is not None
        self.assertEqual(message.snapshot.meta.index, self.member.state.applier.applied_index)
        self.assertEqual(message.snapshot.meta.conf_state.voters, (ME,))
        self.assertEqual(decode(message.snapshot.data).cluster.membership.members.keys(), {ME})
        data = b"".join(chunks())
        self.assertEqual(google_crc32c.value(data), crc32c)
        self.assertEqual(len(list(BoltReader(data).items(b"key"))), 3)
        self.outgoing.end(OTHER)

    def test_only_members_of_twistedkv_get_times(self) -> None:
        """A snapshot has the times of revisions only if the cluster has no member of etcd."""
        self.clock.advance(5)
        self.put(1)
        for level, has_times in ((FIRST_LEVEL, False), (FIRST_LEVEL + 1, True)):
            self.member.state.applier.feature_level = level
            self.send()
            _, chunks, _ = self.peers.snapshots.pop()
            self.assertEqual(TIMES.encode() in BoltReader(b"".join(chunks())).buckets, has_times)
            self.outgoing.end(OTHER)

    def test_one_for_a_member_at_a_time(self) -> None:
        """A member gets one snapshot at a time."""
        self.worker.held = True
        self.send()
        self.send()
        self.worker.release()
        self.send()
        self.assertEqual(len(self.peers.snapshots), 1)
        self.outgoing.end(OTHER)
        self.outgoing.end(OTHER)
        self.send()
        self.assertEqual(len(self.peers.snapshots), 2)

    def test_copies_are_made_one_after_the_other(self) -> None:
        """The copy for a second member starts when the first one is complete."""
        self.worker.held = True
        self.send(OTHER)
        self.send(THIRD)
        self.assertEqual(len(self.worker.queue), 1)
        while not self.peers.snapshots:
            self.worker.step()
        self.assertEqual([sent.to for sent, _, _ in self.peers.snapshots], [OTHER])
        self.worker.release()
        self.assertEqual([sent.to for sent, _, _ in self.peers.snapshots], [OTHER, THIRD])

    def test_the_log_waits(self) -> None:
        """The log keeps entries after a snapshot beyond its delivery, but not for a receiver that is no member."""
        self.assert_log_kept(False)
        self.send()
        self.assert_log_kept(True)
        self.outgoing.end(OTHER, delivered=True)
        self.assert_log_kept(True)
        self.clock.advance(1)
        self.assert_log_kept(False)

    def test_the_log_waits_for_nothing_that_was_lost(self) -> None:
        """After a failed delivery, or for a removed member, the log is compacted."""
        self.send(OTHER)
        self.send(THIRD)
        self.outgoing.end(OTHER)
        self.assert_log_kept(True)
        self.outgoing.end(THIRD)
        self.assert_log_kept(False)

    def test_one_that_is_not_wanted_any_more(self) -> None:
        """A copy that is no longer needed is dropped, and Raft is notified."""
        self.worker.held = True
        self.send()
        self.worker.step()
        self.is_wanted = False
        self.worker.release()
        self.assertEqual((self.peers.snapshots, self.failed), ([], [OTHER]))
        self.assert_log_kept(False)

    def test_a_copy_that_becomes_useless_at_the_end_is_dropped(self) -> None:
        """A copy that becomes useless in its last step is dropped, too, and Raft is notified."""
        wanted = iter([True] * 3 + [False] * 9)  # before it; before each of its two steps; at the end
        self.outgoing.wanted = lambda message: next(wanted)
        self.send()
        self.assertEqual((self.peers.snapshots, self.failed), ([], [OTHER]))

    def test_one_whose_term_is_over_before_it_begins(self) -> None:
        """A copy whose term has passed while it was queued is not started."""
        self.worker.held = True
        self.send(OTHER)
        self.send(THIRD)
        self.is_wanted = False
        self.worker.release()
        self.assertEqual(self.peers.snapshots, [])
        self.assertEqual(sorted(self.failed), [OTHER, THIRD])

    def test_a_member_that_goes_while_its_copy_is_made(self) -> None:
        """For a removed member nothing is sent or reported."""
        self.worker.held = True
        self.send()
        self.worker.step()
        self.outgoing.end(OTHER)
        self.worker.release()
        self.assertEqual((self.peers.snapshots, self.failed), ([], []))

    def assert_retried_later(self) -> None:
        """Check that Raft learns of a failed copy, but not immediately."""
        self.assertEqual((self.peers.snapshots, self.failed), ([], []))
        self.clock.advance(SNAPSHOT_RETRY_S)
        self.assertEqual(self.failed, [OTHER])

    def test_no_room_for_a_copy(self) -> None:
        """If the disk is full, the next attempt is some seconds later, because each one fills the disk again."""
        self.outgoing = self.make(self.copies / "missing")
        self.send()
        self.assert_retried_later()
        self.assert_log_kept(False)

    def test_a_database_that_cannot_be_read(self) -> None:
        """If the database fails, the snapshot fails, and the next one may succeed."""
        self.backend.error = BackendError("the disk is gone")
        self.send()
        self.assert_retried_later()
        self.backend.error = None
        self.send()
        self.assertEqual(len(self.peers.snapshots), 1)

    def test_a_failure_of_our_own(self) -> None:
        """An unexpected error is logged, the log is released, and Raft can retry."""
        self.backend.error = RuntimeError("a mistake")
        self.send()
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)
        self.assert_retried_later()
        self.assert_log_kept(False)
        self.backend.error = None
        self.send()
        self.assertEqual(len(self.peers.snapshots), 1)

    def test_the_end(self) -> None:
        """Stopping the member cancels all copies and deletes their files."""
        self.send(OTHER)
        self.worker.held = True
        self.send(THIRD)
        self.worker.step()
        self.outgoing.stop()
        self.send(OTHER)
        self.worker.release()
        ((_, chunks, _),) = self.peers.snapshots
        with self.assertRaises(ValueError):  # of a closed file
            next(chunks())
        self.assertEqual(self.failed, [])
