"""Receiving snapshots: files are written, checked, reported and deleted."""

from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.station import HeldWorker
from tests.support.security.privacy import open_to_others, umask
from twistedkv.raft.messages import Message, MessageType, Snapshot, SnapshotMeta
from twistedkv.scheduling.slices import Steps
from twistedkv.server.etcdfiles.database import SnapshotCorruptError
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.snapshot import receiver
from twistedkv.server.snapshot.receiver import DIRECTORY, MAX_WAITING, IncomingSnapshot, IncomingSnapshots


class IncomingTests(SynchronousTestCase):
    """A temporary directory, with a check that accepts all files by default."""

    def setUp(self) -> None:
        self.data_dir = Path(self.mktemp())
        self.data_dir.mkdir()
        self.worker = HeldWorker()
        self.arrived: list[Message] = []
        self.examined: list[tuple[Snapshot, bytes, int | None]] = []
        self.problem: Exception | None = None
        self.incoming = IncomingSnapshots(
            self.data_dir,
            self.worker,  # type: ignore[arg-type]
            self.examine,
            Metrics(),
            is_encrypted=False,
        )
        self.incoming.start()

    def examine(self, snapshot: Snapshot, path: Path, crc32c: int | None) -> Steps[None]:
        self.examined.append((snapshot, path.read_bytes(), crc32c))
        yield
        if self.problem is not None:
            raise self.problem

    def files(self) -> list[bytes]:
        """The files on disk."""
        directory = self.data_dir / DIRECTORY
        return sorted(path.read_bytes() for path in directory.iterdir()) if directory.exists() else []

    def begin(self, index: int, crc32c: int | None = None) -> IncomingSnapshot:
        message = Message(MessageType.SNAPSHOT, 1, sender=2, term=2, snapshot=Snapshot(SnapshotMeta(index, 2)))
        return self.incoming.begin(message, crc32c, self.arrived.append)

    def receive(self, index: int, content: bytes = b"content") -> None:
        """Receive a complete snapshot."""
        receiving = self.begin(index)
        self.successResultOf(receiving.write(content))
        self.successResultOf(receiving.finish())

    def test_files_from_before_a_restart_are_deleted(self) -> None:
        """Snapshots from before a restart are deleted, but not a log or a database in the same directory."""
        self.receive(9)
        directory = self.data_dir / DIRECTORY
        (directory / "wal").mkdir()
        for name in ("keys.db", "2024-keys.db"):
            (directory / name).touch()
        self.incoming.start()
        self.assertEqual(sorted(each.name for each in directory.iterdir()), ["2024-keys.db", "keys.db", "wal"])

    def test_it_is_examined_and_told_of(self) -> None:
        """A complete and valid snapshot is passed to Raft, and its file is kept."""
        receiving = self.begin(9, 77)
        for part in (b"con", b"tent"):
            self.successResultOf(receiving.write(part))
        self.assertEqual(self.arrived, [])
        self.successResultOf(receiving.finish())
        self.assertEqual(self.examined, [(Snapshot(SnapshotMeta(9, 2)), b"content", 77)])
        self.assertEqual([message.snapshot for message in self.arrived], [Snapshot(SnapshotMeta(9, 2))])
        path = self.incoming.take(9)
        assert path is not None
        self.assertEqual(path.read_bytes(), b"content")
        self.assertIsNone(self.incoming.take(9))
        self.incoming.delete(path)
        self.assertEqual(self.files(), [])

    def test_it_is_private(self) -> None:
        """Only the owner can read the file, whatever the umask."""
        with umask(0):
            self.receive(9)
        self.assertEqual(self.files(), [b"content"])
        self.assertEqual(open_to_others(self.data_dir / DIRECTORY), {})

    def test_nothing_came(self) -> None:
        """An empty file is checked, too."""
        receiving = self.begin(9)
        self.successResultOf(receiving.finish())
        self.assertEqual(self.examined[0][1:], (b"", None))

    def test_other_calls_run_during_the_check(self) -> None:
        """Each step of the check is a call of its own on the storage thread."""
        self.problem = SnapshotCorruptError("found in the second step")
        receiving = self.begin(9)
        self.worker.held = True
        finishing = receiving.finish()
        other = self.worker.run(lambda: len(self.examined))
        self.worker.step()
        self.worker.step()
        self.assertEqual(self.successResultOf(other), 1)
        self.assertNoResult(finishing)
        self.worker.release()
        self.failureResultOf(finishing, SnapshotCorruptError)

    def test_a_damaged_one(self) -> None:
        """A damaged snapshot fails, is not passed to Raft, and its file is deleted."""
        self.problem = SnapshotCorruptError("a bit is wrong")
        receiving = self.begin(9)
        self.successResultOf(receiving.write(b"content"))
        self.failureResultOf(receiving.finish(), SnapshotCorruptError)
        receiving.abort()
        self.assertEqual((self.arrived, self.incoming.waiting, self.files()), ([], {}, []))

    def test_a_message_without_a_snapshot(self) -> None:
        """A message without snapshot metadata is refused."""
        receiving = self.incoming.begin(Message(MessageType.SNAPSHOT, 1, sender=2), None, self.arrived.append)
        self.failureResultOf(receiving.finish(), ValueError)
        receiving.abort()
        self.assertEqual((self.arrived, self.files()), ([], []))

    def test_it_is_cut_off(self) -> None:
        """If the connection is lost, the file is deleted; aborting twice is allowed."""
        receiving, other = self.begin(9), self.begin(10)
        self.successResultOf(receiving.write(b"con"))
        for each in (receiving, receiving, other):
            each.abort()
        self.assertEqual((self.arrived, self.files()), ([], []))

    def test_it_is_cut_off_while_it_is_examined(self) -> None:
        """If the sender disconnects during the check, the snapshot is dropped."""
        receiving = self.begin(9)
        self.successResultOf(receiving.write(b"content"))
        self.worker.held = True
        finished = receiving.finish()
        receiving.abort()
        self.worker.release()
        self.failureResultOf(finished, ConnectionError)
        self.assertEqual((self.arrived, self.incoming.waiting, self.files()), ([], {}, []))

    def test_it_is_cut_off_when_raft_has_it(self) -> None:
        """Once Raft has the message, the file is kept even if the connection is lost."""
        receiving = self.begin(9)
        self.successResultOf(receiving.finish())
        receiving.abort()
        self.assertEqual(len(self.files()), 1)

    def test_full_disk(self) -> None:
        """The error says how much space the part so far needs."""
        receiving = self.begin(5)
        receiving.path.parent.mkdir(exist_ok=True)
        self.patch(receiver, "create_file", lambda *_: open("/dev/full", "wb"))  # noqa: SIM115
        self.assertIn("2 MiB must be free", str(self.failureResultOf(receiving.write(bytes(1 << 20))).value))

    def test_no_room(self) -> None:
        """If the disk is full, writing fails and the sender is notified."""
        (self.data_dir / DIRECTORY).write_bytes(b"in the way")
        receiving = self.begin(9)
        self.failureResultOf(receiving.write(b"content"), OSError)
        receiving.abort()
        self.assertEqual(self.arrived, [])

    def test_several_wait(self) -> None:
        """When Raft has chosen a snapshot, the others are deleted."""
        self.receive(9, b"nine")
        self.receive(10, b"ten")
        self.assertEqual(self.files(), [b"nine", b"ten"])
        self.incoming.drop_but(9)
        self.assertEqual(self.files(), [b"nine"])
        self.incoming.drop_but(0)
        self.assertEqual((self.files(), self.incoming.waiting), ([], {}))

    def test_the_same_again(self) -> None:
        """A second snapshot with the same index replaces the first."""
        self.receive(9, b"first")
        self.receive(9, b"second")
        self.assertEqual(self.files(), [b"second"])

    def test_no_more_than_can_be_of_use_wait(self) -> None:
        """The number of waiting snapshots is limited, and the last one is kept."""
        self.receive(1, b"1")
        taken = self.incoming.take(1)
        for index in range(2, 9):
            self.receive(index, b"%d" % index)
        self.assertEqual(self.files(), [b"1", b"7", b"8"])
        self.assertEqual(len(self.incoming.waiting), MAX_WAITING)
        assert taken is not None
        self.assertEqual(taken.read_bytes(), b"1")

    def test_what_an_earlier_life_left(self) -> None:
        """Files from before a restart are deleted."""
        directory = self.data_dir / DIRECTORY
        directory.mkdir()
        (directory / "1.db").write_bytes(b"half")
        self.incoming.start()
        self.assertEqual(self.files(), [])
        self.receive(9)
        self.assertEqual(self.files(), [b"content"])

    def test_files_that_cannot_be_deleted(self) -> None:
        """If a file cannot be deleted, a warning is logged."""
        directory = self.data_dir / DIRECTORY
        (directory / "directory").mkdir(parents=True)
        self.incoming.start()
        self.incoming.delete(directory / "directory")
        receiving = self.begin(9)
        receiving._path = directory / "directory"
        receiving.abort()
        self.assertTrue((directory / "directory").exists())

    def test_parts_are_written_one_after_the_other(self) -> None:
        """Each part fires after it is written, so that the sender waits for the disk."""
        self.worker.held = True
        receiving = self.begin(9)
        written: list[Deferred[None]] = [receiving.write(b"a"), receiving.write(b"b")]
        self.assertNoResult(written[0])
        self.worker.step()
        self.successResultOf(written[0])
        self.assertNoResult(written[1])
        self.worker.release()
        self.successResultOf(written[1])
        receiving.abort()
