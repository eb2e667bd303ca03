"""Maintenance.Snapshot as a stream."""

import errno
import hashlib
import tempfile
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.protocols.calls import NarrowCall, RecordedCall
from twistedkv.api.services.snapshot import BLOB_BYTES, MAX_DOWNLOADS, READ_BYTES, STALLED_S
from twistedkv.errors import Code, RPCError
from twistedkv.pb.membership_pb2 import ClusterVersionSetRequest
from twistedkv.pb.rpc_pb2 import CompactionRequest, PutRequest, SnapshotResponse
from twistedkv.server.etcdfiles.bbolt import BoltReader
from twistedkv.server.etcdfiles.writer import StateCopy


class SnapshotStreamTests(SynchronousTestCase):
    """The stream's messages and timing."""

    def setUp(self) -> None:
        self.member = ServingMember()
        self.addCleanup(self.member.stop)
        self.member.propose(cluster_version_set=ClusterVersionSetRequest(ver="3.7.0"))
        dice = Random(4)
        for number in range(300):
            self.member.begin("Put", PutRequest(key=b"key%d" % number, value=dice.randbytes(10_000)))
        self.member.turn()
        self.directory = self.member.station.directory
        self.files = set(self.directory.iterdir())

    def answers(self, call: RecordedCall) -> list[SnapshotResponse]:
        """The messages sent so far."""
        return [SnapshotResponse.FromString(message) for message in call.sent]

    def test_blobs_count_down_and_the_hash_follows(self) -> None:
        """The file comes in blobs of 32 KiB, then its SHA-256. As in etcd, all have the version, and none a header."""
        call = self.member.call("Snapshot")
        self.assertEqual((call.done, call.error), (True, None))
        *blobs, last = self.answers(call)
        data = b"".join(each.blob for each in blobs)
        self.assertGreater(len(data), 2 * READ_BYTES)
        self.assertEqual({len(each.blob) for each in blobs[:-1]}, {BLOB_BYTES})
        left = [len(data) - min(BLOB_BYTES * (number + 1), len(data)) for number in range(len(blobs))]
        self.assertEqual([each.remaining_bytes for each in blobs], left)
        self.assertEqual((last.remaining_bytes, last.blob), (0, hashlib.sha256(data).digest()))
        self.assertEqual({each.version for each in (*blobs, last)}, {"3.7.0"})
        self.assertFalse(any(each.HasField("header") for each in (*blobs, last)))
        self.assertEqual(len(dict(BoltReader(data).items(b"key"))), 300)
        self.assertEqual(set(self.directory.iterdir()), self.files)

    def test_a_slow_client_is_waited_for(self) -> None:
        """While the client does not read, nothing is sent or read from the file."""
        call = self.member.begin("Snapshot", kind=NarrowCall)
        for sent in range(1, 40):
            self.member.turn()
            self.assertEqual(len(call.sent), sent)
            call.read()
        self.assertFalse(call.done)

    def test_too_many_downloads(self) -> None:
        """A further client is refused until one of the others has left."""
        calls = [self.member.begin("Snapshot", kind=NarrowCall) for _ in range(MAX_DOWNLOADS)]
        self.member.turn()
        self.assertEqual(self.member.call("Snapshot").error.code, Code.RESOURCE_EXHAUSTED)
        for call in calls:
            call.leave()
        self.assertIsNone(self.member.call("Snapshot").error)

    def test_a_stalled_download_gives_up_its_place(self) -> None:
        """That happens only when the place is needed, and never to a client that is slow but reads."""
        *slow, stalled = [self.member.begin("Snapshot", kind=NarrowCall) for _ in range(MAX_DOWNLOADS)]
        self.member.turn()
        for _ in range(3):
            self.member.clock.advance(STALLED_S / 2)
            for call in slow:
                call.read()
        self.member.clock.advance(STALLED_S / 2)
        self.assertFalse(stalled.done)
        new = self.member.begin("Snapshot", kind=NarrowCall)
        self.member.turn()
        self.assertEqual((stalled.error.code, len(new.sent)), (Code.UNAVAILABLE, 1))
        self.assertEqual(self.member.call("Snapshot").error.code, Code.RESOURCE_EXHAUSTED)
        self.assertFalse(any(call.done for call in slow))

    def test_a_client_that_leaves(self) -> None:
        """Whenever the client leaves, the file is deleted and compaction continues."""
        files, create = [], tempfile.TemporaryFile
        self.patch(tempfile, "TemporaryFile", lambda **options: files.append(create(**options)) or files[-1])
        for steps in range(0, 24, 3):
            database = self.member.station.slow_database()
            call = self.member.begin("Snapshot", kind=NarrowCall)
            while database.queue and steps:
                database.step()
                steps -= 1
            call.leave()
            database.release()
            self.assertTrue(files.pop().closed)
        compaction = self.member.call("Compact", CompactionRequest(revision=200, physical=True))
        self.member.clock.pump([0.1] * 10)
        self.assertEqual(len(compaction.sent), 1)

    def test_no_room_for_the_file(self) -> None:
        """The client gets the file system's error."""
        moved = self.directory.rename(f"{self.directory}.moved")
        self.addCleanup(moved.rename, self.directory)
        error = self.member.call("Snapshot").error
        assert isinstance(error, RPCError)
        self.assertEqual(error.code, Code.INTERNAL)
        self.assertIn("No such file or directory", str(error))

    def test_full_disk(self) -> None:
        """The error says how much space the copy needs."""

        def fill(_: StateCopy) -> None:
            raise OSError(errno.ENOSPC, "No space left on device")

        self.patch(StateCopy, "copy_some", fill)
        self.assertRegex(str(self.member.call("Snapshot").error), r"\d MiB must be free, and \d+ MiB")
