"""Large deletions in every SQL database."""

from random import Random

from sqlalchemy import event

from tests.support.storage.databases import WithBackend
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.scheduling.slices import SliceSize, at_once
from twistedkv.state.v2.large import apply_in_slices
from twistedkv.state.v2.records import record_changes, records_of
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub
from twistedkv.storage.backend import Bucket
from twistedkv.storage.contract import EVERYTHING, FROM_KEY
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store
from twistedkv.storage.sql import deletions

SIZE = SliceSize(3, 10_000)
END_NS = 2_000_000_000_000_000_000
# Neighbours in bytewise order, a directory within another, invalid UTF-8, and paths that are stored as hashes.
DIRECTORIES = ["/1/d", "/1/d.", "/1/d0", "/1/d/e", "/1/\udcff", "/1/" + "l" * 995]
NAMES = ["0", "1", "2", "\0", "_h", "\udcff", "m" * 200, "n" * 1_000]


class DeletionCases(WithBackend):
    """A mixin for each type of database."""

    def setUp(self) -> None:
        super().setUp()
        self.tree, self.store = V2Store(V2Hub()), Store(KeyIndex(0))
        self.reference = MemoryBackend()  # deletes records one by one

    def delete_directory(self, path: str) -> None:
        request = Request(Method="DELETE", Path=path.encode("utf-8", "surrogateescape"), Recursive=True)
        at_once(apply_in_slices(request, self.tree, self.store, SIZE))

    def write_and_compare(self) -> None:
        """Write the batch, and check that the records, with their checksums, are those of the tree."""
        record_changes(self.tree, self.store.record)
        batch = self.store.take_batch()
        self.assertEqual(len(batch.records), len(set(batch.records)))
        expected = {key: value for bucket, key, value in records_of(self.tree) if bucket is Bucket.DIRECTORY}
        for backend in (self.backend, self.reference):
            backend.write(batch)
            self.assertEqual(backend.records(Bucket.DIRECTORY), expected)

    def change_directories(self, rounds: int) -> None:
        dice = Random(0)
        for _ in range(rounds):
            path = dice.choice(DIRECTORIES)
            for name in dice.sample(NAMES, 6):
                self.tree.set(f"{path}/{name}", False, "v", dice.choice((0, 0, END_NS)))
            if dice.random() < 0.3:
                self.write_and_compare()
            match dice.randrange(4):
                case 0:
                    self.tree.delete(f"{path}/{name}")
                    self.delete_directory(path)
                case 1:
                    self.tree.update(path, "", END_NS + 1)
                    at_once(apply_in_slices(Request(Method="SYNC", Time=END_NS + 1), self.tree, self.store, SIZE))
        self.write_and_compare()

    def test_tombstones(self) -> None:
        """Deletes of any size between puts give the same rows, with valid checksums, as if they were written singly."""
        for name, limit in {"TOMBSTONES_PER_STATEMENT": 8, "STATEMENT_BYTES": 100, "_COLLECTED_ROWS": 5}.items():
            self.patch(deletions, name, limit)
        dice, store = Random(0), Store(KeyIndex(0, chunk_keys=6))
        store.slice = SIZE
        keys = sorted([b"%d" % number for number in range(60)] + [b"3\0\xff", b"4" * 3_000])
        for number in range(20):
            store.begin()
            for key in dice.sample(keys, dice.choice((0, 1, 60))):
                store.put(key, b"v", 0)
            for _ in range(2):
                store.delete(dice.choice(keys), dice.choice((FROM_KEY, *keys)))
            store.end()
            if number % 5 == 4:
                batch = store.take_batch()
                for backend in (self.backend, self.reference):
                    backend.write(batch)
        self.assertEqual(self.backend.scan(0, EVERYTHING, 10_000), self.reference.scan(0, EVERYTHING, 10_000))
        self.assertEqual(self.backend.columns_at(b"0", FROM_KEY, EVERYTHING, 0).keys, list(store.index))
        self.assertEqual(self.select("SELECT count(*) FROM revisions WHERE checksum IS NULL"), [(0,)])

    def test_directories(self) -> None:
        """Whatever else a batch does before and after it deletes directories, the database equals the tree."""
        self.change_directories(80)

    def test_directories_with_a_low_limit_for_keys(self) -> None:
        """Records that the database stores under a hash are deleted, too."""
        self.patch(self.backend.dialect, "max_key_bytes", 100)
        self.change_directories(30)

    def test_a_directory_is_deleted_by_its_prefix(self) -> None:
        """The statements do not name each of its keys."""
        for number in range(300):
            self.tree.set(f"/1/d/{number}", False, "v")
        self.write_and_compare()
        self.delete_directory("/1/d")
        parameters: list[object] = []
        event.listen(
            self.backend._connection,
            "before_cursor_execute",
            lambda **arguments: parameters.extend(arguments["parameters"]),
            named=True,
        )
        self.write_and_compare()
        self.assertLess(len(parameters), 100)
