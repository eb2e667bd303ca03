"""Reading ranges at old revisions from a database."""

from collections.abc import Sequence
from random import Random

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.support.storage.requests import Requests
from tests.support.storage.steps import answered
from tests.unit.storage.soundbackends import BasicBackend
from twistedkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from twistedkv.state.lease import Lessor
from twistedkv.state.txn import RequestExecutor
from twistedkv.storage.backend import Batch, RevisionRow
from twistedkv.storage.contract import put, tombstone
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store


class RecordingMemory(MemoryBackend):
    """Records which values are read, and how often keys are counted."""

    def __init__(self) -> None:
        super().__init__()
        self.read: list[bytes] = []
        self.counts = 0

    def rows(self, revisions: Sequence[int]) -> list[RevisionRow]:
        found = super().rows(revisions)
        self.read += [row.key for row in found]
        return found

    def range_at(self, key: bytes, range_end: bytes | None, last: int) -> list[RevisionRow]:
        found = super().range_at(key, range_end, last)
        self.read += [row.key for row in found]
        return found

    def count_at(self, key: bytes, range_end: bytes | None, last: int) -> int:
        self.counts += 1
        return super().count_at(key, range_end, last)


def read(store: Store, backend: MemoryBackend, request: RangeRequest) -> RangeResponse:
    """Process a request like the server. The store's own rows are not written."""
    store.take_batch()
    return RangeResponse.FromString(answered(RequestExecutor(store, Lessor()).range(request), store, backend).body)


def read_old(backend: MemoryBackend, request: RangeRequest) -> RangeResponse:
    return read(Store(KeyIndex(0), 100), backend, request)


class OldRangeTests(SynchronousTestCase):
    """What is read from the database."""

    def setUp(self) -> None:
        self.backend = RecordingMemory()
        self.backend.write(Batch([put(main, b"k%02d" % (main * 7 % 50), b"%d" % main) for main in range(2, 52)]))

    def test_only_returned_values_are_read(self) -> None:
        """Values are read for the pairs in the response, and for all pairs only to sort by value."""
        everything = [b"k%02d" % number for number in range(50)]
        for options, keys in (
            ({"limit": 3}, everything[:3]),
            ({"limit": 3, "sort_order": RangeRequest.DESCEND}, everything[:-4:-1]),
            ({"limit": 2, "sort_order": RangeRequest.ASCEND, "sort_target": RangeRequest.MOD}, [b"k14", b"k21"]),
            ({"max_mod_revision": 3}, [b"k14", b"k21"]),
            ({"keys_only": True}, []),
            ({"count_only": True}, []),
            ({"count_only": True, "sort_target": RangeRequest.VALUE}, []),
            ({}, everything),
            ({"limit": 1, "sort_target": RangeRequest.VALUE}, everything[:2]),
            ({"limit": 1, "sort_target": RangeRequest.VALUE, "sort_order": RangeRequest.ASCEND}, everything),
        ):
            self.backend.read.clear()
            result = read_old(self.backend, RangeRequest(key=b"k", range_end=b"l", revision=51, **options))
            self.assertEqual((set(self.backend.read), result.count), (set(keys), 50), options)

    def test_pages_are_counted_once(self) -> None:
        """Only the first page of an old revision counts the keys of the range, and none after one of the current."""
        for first, counts in ((51, 1), (0, 0)):
            store = Store(KeyIndex(1 << 20), 1)
            for main in range(2, 52):
                store.begin()
                store.put(b"k%02d" % (main * 7 % 50), b"%d" % main, 0)
                store.end()
            request = RangeRequest(key=b"k", range_end=b"l", revision=first, limit=20)
            pages = [read(store, self.backend, request)] if first == 0 else []
            store.begin()
            store.put(b"k", b"later", 0)
            store.end()
            store.deletions.forget(store.revision)  # so that the database is asked
            self.backend.counts = 0
            request.revision = 51
            while not pages or pages[-1].more:
                if pages:
                    request.key = pages[-1].kvs[-1].key + b"\0"
                pages.append(read(store, self.backend, request))
            self.assertEqual([(len(page.kvs), page.count) for page in pages], [(20, 50), (20, 30), (10, 10)])
            self.assertEqual(self.backend.counts, counts)

    @examples(30)
    @given(st.integers(0, 1 << 32))
    def test_backends_of_the_first_release(self, seed: int) -> None:
        """Any range has the same result from a backend that only reads whole ranges."""
        dice = Random(seed)
        requests = Requests(dice, revision=20)
        rows = []
        for main in range(2, 21):
            change = requests.put()
            deletes = dice.random() < 0.3
            rows.append(tombstone(main, change.key) if deletes else put(main, change.key, change.value, version=main))
        paged, whole = MemoryBackend(), BasicBackend()
        for backend in (paged, whole):
            backend.write(Batch(list(rows)))
        for _ in range(20):
            request = requests.range()
            request.revision = max(request.revision, 1)
            self.assertEqual(read_old(paged, request), read_old(whole, request), request)
