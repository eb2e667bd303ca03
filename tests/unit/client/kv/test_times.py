"""Times of revisions for programs."""

from datetime import UTC, datetime, timedelta

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.api.services.history import find_times
from twistedkv.client import Client
from twistedkv.client.kv.times import NoTimesError, TooEarlyError
from twistedkv.pb.history_pb2 import TimesRequest
from twistedkv.pb.methods import TIMES
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.storage.backend import Batch, RevisionTime

NOON = datetime(2026, 12, 17, 12, tzinfo=UTC)


class HistoryTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.kv = Client("127.0.0.1:1", reactor=self.cluster.reactor)
        self.channels.append(self.kv.channel)

    def put_at(self, *moments: datetime) -> None:
        """Let the server have times, and change a key at each of these moments."""
        self.cluster.replace(ServerMethod(TIMES, self.answer))
        store = self.member.store
        for moment in moments:
            revision = self.run_now(self.kv.put("k", str(moment)))
            self.member.backend.write(
                Batch(store.take_batch().rows, times=[RevisionTime(revision, int(moment.timestamp()))])
            )

    def answer(self, call: Call) -> None:
        store = self.member.store
        request = TimesRequest.FromString(call.message)
        oldest = max(store.compacted, 1)
        call.reply(find_times(self.member.backend, request, oldest, store.revision, now=0).SerializeToString())

    def test_times(self) -> None:
        """Times have a time zone. Revisions without a known time are left out."""
        later = NOON + timedelta(hours=1)
        self.put_at(NOON, later)
        self.assertEqual(self.run_now(self.kv.times([3, 1, 2, 99])), {3: later, 2: NOON})
        self.assertEqual(self.run_now(self.kv.times([])), {})
        many = [*range(4, 6000), 2, 3]  # more than a server accepts in one request
        self.assertEqual(self.run_now(self.kv.times(many)), {2: NOON, 3: later})

    def test_revision_at_a_moment(self) -> None:
        """An old value can be read as of a moment."""
        self.put_at(NOON, NOON + timedelta(hours=1))
        between = NOON + timedelta(minutes=30)
        for moment in (between, between.astimezone().replace(tzinfo=None)):  # the second one is in local time
            revision = self.run_now(self.kv.revision_at(moment))
            pair = self.run_now(self.kv.get("k", revision=revision))
            assert pair is not None
            self.assertEqual((revision, pair.value), (2, str(NOON).encode()))

    def test_moment_before_the_history(self) -> None:
        """If the revision of that moment was compacted, the error says from when on there is a history."""
        self.put_at(NOON, NOON + timedelta(hours=1))
        self.member.store.compact(3)
        error = self.failureResultOf(self.begin(self.kv.revision_at(NOON)), TooEarlyError).value
        self.assertEqual((error.revision, error.oldest), (3, NOON + timedelta(hours=1)))
        self.assertIn("the history does not go back that far; it begins at 2026-12-1", str(error))

    def test_server_without_times(self) -> None:
        """With etcd, which does not have the method, the error says what is missing."""
        for call in (self.kv.times([1]), self.kv.revision_at(NOON)):
            error = self.failureResultOf(self.begin(call), NoTimesError).value
            self.assertEqual(str(error), "this server does not record times")
