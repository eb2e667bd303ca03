"""Reading etcd's write-ahead log."""

from pathlib import Path

import google_crc32c
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.pb import raft_pb2
from twistedkv.pb.etcdfiles_pb2 import Record
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.raft.messages import Entry, HardState
from twistedkv.server.etcdfiles.database import SnapshotCorruptError
from twistedkv.server.etcdfiles.wal import EtcdWAL, read_wal


class Writer:
    """Writes the files of a log as etcd does, padded and with space after the last record."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        directory.mkdir()
        self.checksum = 0
        self.begin(0)

    def begin(self, number: int) -> None:
        self.path = self.directory / f"{number:016x}-{number:016x}.wal"
        self.path.touch()
        self._append(Record(type=4, crc=self.checksum))
        self.write(1, Metadata(NodeID=5, ClusterID=6))

    def write(self, kind: int, message: Metadata | raft_pb2.Entry | raft_pb2.HardState) -> None:
        data = message.SerializeToString()
        self.checksum = google_crc32c.extend(self.checksum, data)
        self._append(Record(type=kind, crc=self.checksum, data=data))

    def put(self, index: int, data: bytes, term: int = 1) -> None:
        self.write(2, raft_pb2.Entry(Term=term, Index=index, Type=raft_pb2.EntryNormal, Data=data))

    def _append(self, record: Record) -> None:
        data = record.SerializeToString()
        padding = -len(data) % 8
        length = len(data) | ((0x80 | padding) << 56 if padding else 0)
        with self.path.open("ab") as file:
            file.write(length.to_bytes(8, "little") + data + bytes(padding))


class LogTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = Path(self.mktemp())
        self.writer = Writer(self.directory)

    def read(self, after: int = 0) -> EtcdWAL:
        return read_wal(self.directory, after, lambda entry: entry)

    def end_with(self, zeros: int) -> None:
        with self.writer.path.open("ab") as file:
            file.write(bytes(zeros))

    def test_several_files(self) -> None:
        """Entries of a new leader replace those with the same index and later ones; the last hard state counts."""
        for index in (1, 2, 3, 4):
            self.writer.put(index, b"old")
        self.writer.write(3, raft_pb2.HardState(term=1, vote=5, commit=2))
        self.writer.begin(1)
        self.writer.put(3, b"new", 2)
        self.writer.write(3, raft_pb2.HardState(term=2, vote=7, commit=3))
        self.end_with(4096)
        log = self.read()
        self.assertEqual((log.metadata, log.hard_state), (Metadata(NodeID=5, ClusterID=6), HardState(2, 7, 3)))
        self.assertEqual(log.entries, [Entry(1, 1, b"old"), Entry(1, 2, b"old"), Entry(2, 3, b"new")])
        self.assertEqual(self.read(2).entries, [Entry(2, 3, b"new")])

    def test_a_torn_end(self) -> None:
        """A last record that was not written completely is left out, as by etcd. Zeros in a value are no damage."""
        self.writer.put(1, bytes(3_000))
        before = self.writer.path.stat().st_size
        self.writer.put(2, b"x" * 3_000)
        data = self.writer.path.read_bytes()
        self.assertEqual(len(self.read().entries), 2)
        self.writer.path.write_bytes(data[: before + 1_000])
        self.assertEqual(self.read().entries, [Entry(1, 1, bytes(3_000))])
        self.end_with(10_000)
        self.assertEqual(self.read().entries, [Entry(1, 1, bytes(3_000))])

    def test_damage(self) -> None:
        """A changed byte, a missing entry and a missing log are refused."""
        self.writer.put(1, b"x" * 3_000)
        data = self.writer.path.read_bytes()
        self.writer.path.write_bytes(data.replace(b"xxxxxxxx", b"xxxxyxxx", 1))
        self.assertIn("is damaged at offset", str(self.assertRaises(SnapshotCorruptError, self.read)))
        self.writer.path.write_bytes(data)
        self.writer.put(3, b"")
        self.assertIn("has no entry 2", str(self.assertRaises(SnapshotCorruptError, self.read)))
        self.writer.path.unlink()
        self.assertIn("has no write-ahead log", str(self.assertRaises(SnapshotCorruptError, self.read)))
