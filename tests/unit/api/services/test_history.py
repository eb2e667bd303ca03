"""The History service without a server."""

from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.calls import RecordedCall
from tests.unit.storage.soundbackends import UntimedBackend
from twistedkv.api.services.history import MAX_NUMBERS, HistoryService, UndatedError
from twistedkv.errors import Code, RPCError
from twistedkv.pb.encode import HeaderEncoder
from twistedkv.pb.history_pb2 import TimesRequest, TimesResponse
from twistedkv.server.replies import ResponseHeaders
from twistedkv.storage.backend import Batch, Bucket, RevisionTime
from twistedkv.storage.contract import put
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.fetching import StorageQuery
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store
from twistedkv.storage.mvcc.undated import UndatedRange, undated_records


class InlineDatabase:
    """Like :class:`MemberDatabase`, with nothing to write."""

    failure, clock = None, Clock()

    def __init__(self, backend: Any) -> None:
        self.backend = backend
        self.times = SimpleNamespace(now=lambda: 1_000, last_second=106, doubted_after=0, bound_undated=lambda: None)

    def ask_for_client(self, query: StorageQuery) -> Deferred[Any]:
        return maybeDeferred(query.run, self.backend)


class HistoryTests(SynchronousTestCase):
    """A store at revision 9, with a change at each revision from 2 on."""

    term = 2  # as of the Raft node

    def setUp(self) -> None:
        self.backend = MemoryBackend()
        self.store = Store(KeyIndex(0), 9)
        self.readable = None  # if this is a Deferred, the member is behind until it fires

    def until_readable(self) -> Deferred[None]:
        return self.readable or succeed(None)

    def write(self, *times: tuple[int, int]) -> None:
        """Write all rows, with these times."""
        rows = [put(main, b"key%d" % (main % 2)) for main in range(2, 10)]
        self.backend.write(Batch(rows, times=[RevisionTime(*each) for each in times]))

    def call(self, request: TimesRequest) -> RecordedCall:
        headers = ResponseHeaders(HeaderEncoder(0xC, 0xA), self.store, self)  # type: ignore[arg-type]
        service = HistoryService(store=self.store, database=InlineDatabase(self.backend), headers=headers, reads=self)
        (method,) = service.methods()
        return RecordedCall(method, request.SerializeToString()).run()

    def ask(self, revisions: tuple[int, ...] = (), seconds: tuple[int, ...] = ()) -> TimesResponse:
        """Ask for times that the service must know or declare as unknown."""
        (answer,) = self.call(TimesRequest(revisions=revisions, seconds=seconds)).sent
        return TimesResponse.FromString(answer)

    def test_times_from_the_beginning(self) -> None:
        """Every revision has a time, except the first one, which is that of an empty store, and those to come."""
        self.write((2, 100), (5, 105), (8, 106))
        answer = self.ask((9, 2, 4, 5, 1, 0, -1, 10, 2**62), (50, 99, 100, 104, 105, 106, 2**40))
        self.assertEqual(answer.seconds, [106, 100, 100, 105, 0, 0, 0, 0, 0])
        self.assertEqual(answer.revisions, [1, 1, 4, 4, 7, 9, 9])
        self.assertEqual((answer.oldest_revision, answer.oldest_second), (1, 0))
        self.assertEqual((answer.header.revision, answer.header.member_id), (9, 0xA))

    def test_times_from_later_on(self) -> None:
        """If the first changes have no times, the revision is only known from the first time on."""
        self.write((4, 100), (5, 105))
        answer = self.ask((3, 4), (99, 100, 104, 105))
        self.assertEqual((answer.seconds, answer.revisions), ([0, 100], [0, 4, 4, 9]))

    def undate(self, *ranges: tuple[int, int, int]) -> None:
        records = undated_records(UndatedRange(*each) for each in ranges)
        self.backend.write(Batch(records={(Bucket.META, key): value for key, value in records.items()}))

    def test_undated_revisions(self) -> None:
        """The times from the last dated revision until they are known to be reached are refused."""
        self.write((2, 100), (3, 101), (6, 120), (8, 130))
        self.undate((4, 5, 110), (9, 9, 0))
        answer = self.ask(tuple(range(2, 10)), (100, 110, 119, 120, 129))
        self.assertEqual(answer.seconds, [100, 101, 0, 0, 120, 120, 130, 0])
        self.assertEqual(answer.revisions, [2, 5, 5, 7, 7])
        for second in (101, 109, 130, 999):
            self.assertIsInstance(self.call(TimesRequest(seconds=[second])).error, UndatedError)

    def test_undated_beginning(self) -> None:
        """The history begins when those revisions are known to be reached."""
        self.write((8, 130))
        self.undate((2, 7, 110))
        self.assertEqual(self.ask((), (109, 110, 130)).revisions, [0, 7, 9])

    def test_revisions_from_the_future(self) -> None:
        """They may have been reached at any time after the revision before them."""
        self.write((2, 100), (3, 101), (6, 5_000))
        self.assertEqual(self.ask((), (100,)).revisions, [2])
        self.assertIsInstance(self.call(TimesRequest(seconds=[900])).error, UndatedError)

    def test_a_member_that_is_behind(self) -> None:
        """It catches up first if later revisions may be from before the time, unless the client accepts old data."""
        self.write((2, 100), (8, 106))
        self.readable = Deferred()
        self.assertEqual(self.ask((9,), (105,)).revisions, [7])
        self.assertEqual(len(self.call(TimesRequest(seconds=[200], serializable=True)).sent), 1)
        waiting = self.call(TimesRequest(seconds=[200]))
        self.backend.write(Batch([put(10, b"key")], times=[RevisionTime(10, 150)]))
        self.store.revision = 10
        self.readable.callback(None)
        self.assertEqual([TimesResponse.FromString(each).revisions for each in waiting.sent], [[10]])

    def test_after_a_compaction(self) -> None:
        """Revisions that were compacted are not returned, but the changes that are left keep their times."""
        self.write((2, 100), (5, 105), (6, 106), (8, 108))
        self.store.compact(7)
        self.backend.compact(6, 0, 100)
        answer = self.ask((4, 5, 6, 7), (99, 104, 105, 106, 107, 108))
        self.assertEqual((answer.seconds, answer.revisions), ([0, 105, 106, 106], [0, 0, 0, 7, 7, 9]))
        self.assertEqual((answer.oldest_revision, answer.oldest_second), (7, 106))

    def test_database_without_times(self) -> None:
        """With a plugin's database that does not store times, all are unknown."""
        self.backend = UntimedBackend()
        self.write((2, 100))
        answer = self.ask((2, 3), (100,))
        self.assertEqual((answer.seconds, answer.revisions, answer.oldest_revision), ([0, 0], [0], 1))

    def test_too_many_numbers(self) -> None:
        """A request that would keep the database busy is rejected with the limit."""
        self.write((2, 100))
        answer = self.ask((2, 1) * (MAX_NUMBERS // 2 - 1), (0, 100))
        self.assertEqual((answer.seconds, answer.revisions), ([100, 0] * (MAX_NUMBERS // 2 - 1), [1, 9]))
        error = self.call(TimesRequest(revisions=[2] * MAX_NUMBERS, seconds=[0])).error
        assert isinstance(error, RPCError)
        self.assertEqual(error.code, Code.INVALID_ARGUMENT)
        self.assertIn("ask for at most 5000 at a time", str(error))
