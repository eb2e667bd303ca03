"""Small reads share the calls of the storage thread."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.protocols.calls import RecordedCall
from twistedkv.api.services import reader
from twistedkv.errors import CompactedError, NoDatabaseError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.server.persistence.database import SILENT_S
from twistedkv.storage.backend import Batch, Bucket, DamagedError
from twistedkv.storage.mvcc import fetching

READS = 6


class LookupTests(SynchronousTestCase):
    """A key has several revisions, and the database runs a call only when the test says so."""

    def setUp(self) -> None:
        self.member = member = ServingMember()
        self.addCleanup(member.stop)
        member.member.host.slicer.budget_s = 1e6  # so that each read goes on at once, however slow the machine is
        self.revisions = [self.put(b"%d" % number) for number in range(READS)]
        self.put(b"newest")
        self.database = member.member.state.database
        self.database.flush()
        self.worker = member.station.slow_database()
        self.addCleanup(self.worker.release)

    def put(self, value: bytes) -> int:
        return self.member.answer("Put", pb.PutRequest(key=b"k", value=value)).header.revision

    def read(self, revision: int) -> RecordedCall:
        return self.member.call("Range", pb.RangeRequest(key=b"k", revision=revision))

    def count_calls(self) -> int:
        """Run the calls of the database until none is left."""
        count = 0
        while self.worker.queue:
            self.worker.step()
            count += 1
        return count

    def values(self, calls: list[RecordedCall]) -> list[bytes]:
        return [pair.value for call in calls for pair in pb.RangeResponse.FromString(call.sent[0]).kvs]

    def test_one_call_for_those_that_wait(self) -> None:
        calls = [self.read(each) for each in self.revisions]
        self.assertEqual(self.count_calls(), 2)
        self.assertEqual(self.values(calls), [b"%d" % number for number in range(READS)])

    def test_one_query_for_those_that_wait(self) -> None:
        """So the round trips to the database do not grow with the number of reads, of keys or of pages."""
        asked = []
        self.member.backend.rows_at = lambda wanted, _: asked.append(len(wanted)) or {}
        requests = [pb.RangeRequest(key=b"k", range_end=b"l", revision=each) for each in self.revisions[3:]]
        calls = [*map(self.read, self.revisions[:3]), *(self.member.call("Range", each) for each in requests)]
        self.count_calls()
        self.assertEqual((asked, self.values(calls)), ([1, READS - 1], [b"%d" % number for number in range(READS)]))

    def test_the_limit_of_a_call(self) -> None:
        self.patch(reader, "SHARED_KEYS", 2)
        calls = [self.read(each) for each in self.revisions]
        self.assertEqual((self.count_calls(), len(self.values(calls))), (4, READS))

    def read_as(self, user: str, request: pb.RangeRequest) -> RecordedCall:
        call = RecordedCall(self.member.methods["Range"], request.SerializeToString())
        call.peer = call.peer._replace(user=user)
        self.member.member.host.slicer.contention.note(call.client)
        return call.run()

    def test_clients_take_turns(self) -> None:
        self.patch(reader, "SHARED_KEYS", 2)
        self.member.member.host.slicer.shared_budget_s = 1e6
        request = pb.RangeRequest(key=b"k", revision=self.revisions[0])
        noisy = [self.read_as("noisy", request) for _ in range(20)]
        quiet = self.read_as("quiet", request)
        self.worker.step()
        self.worker.step()
        self.assertEqual((quiet.done, sum(call.done for call in noisy)), (True, 2))

    def prepare_long_query(self) -> pb.RangeRequest:
        """Returns a request for three keys that a shared member has only in its database."""
        for key in (b"l", b"m"):
            self.member.answer("Put", pb.PutRequest(key=key, value=bytes(20_000)))
        self.database.flush()
        self.count_calls()
        self.member.store.index.limit_bytes = 0
        self.member.store.index.evict()
        slicer = self.member.member.host.slicer
        slicer.shared_budget_s = 1e6
        slicer.contention.note("somebody")
        return pb.RangeRequest(key=b"a", range_end=b"z")

    def test_clients_take_turns_with_long_queries(self) -> None:
        request = self.prepare_long_query()
        calls = [self.read_as(user, request) for user in ["noisy"] * 20 + ["quiet"]]
        self.assertEqual(len(self.worker.queue), reader.CLIENT_QUERIES + 1)
        calls[5].leave()
        self.count_calls()
        self.assertEqual(len(self.values(calls[:5] + calls[6:])), 20 * 3)

    def test_many_long_queries_wait_for_a_database_that_hangs(self) -> None:
        """All of them fail in time, and the client's later ones work."""
        request = self.prepare_long_query()
        calls = [self.read_as("noisy", request) for _ in range(400)]
        self.database.measure()
        self.member.clock.pump([SILENT_S / 2] * 3)
        self.assertEqual({type(call.error) for call in calls}, {NoDatabaseError})
        self.worker.release()
        self.member.member.host.slicer.contention.note("somebody")
        self.assertEqual(len(self.values([self.read_as("noisy", request)])), 3)

    def test_evicted_values(self) -> None:
        self.member.store.index.limit_bytes = 0
        self.member.store.index.evict()
        calls = [self.read(0) for _ in range(READS)]
        self.assertEqual((self.count_calls(), self.values(calls)), (2, [b"newest"] * READS))

    def test_a_revision_that_is_not_written_yet(self) -> None:
        """The shared call waits for the newest revision that any of its reads needs."""
        unwritten = self.put(b"unwritten")
        self.put(b"later")
        calls = [self.read(each) for each in (self.revisions[0], self.revisions[1], unwritten, self.revisions[2])]
        self.count_calls()
        self.assertEqual(self.values(calls), [b"0", b"1", b"unwritten", b"2"])

    def test_a_compacted_revision(self) -> None:
        """Only its own read fails."""
        calls = [self.read(each) for each in (self.revisions[-1], self.revisions[0], self.revisions[-1])]
        compacted, backend = self.revisions[2], self.member.backend
        backend.write(Batch(records={(Bucket.META, fetching.META_COMPACTED): b"%d" % compacted}))
        backend.compact(compacted, 0, 100)
        self.count_calls()
        self.assertEqual([type(call.error) for call in calls], [type(None), CompactedError, type(None)])

    def test_queries_of_clients_that_leave_are_dropped(self) -> None:
        """The waiting queries of clients that leave are dropped, and the other reads are answered."""
        self.patch(reader, "SHARED_KEYS", 1)
        *leaving, staying = [self.read(each) for each in self.revisions]
        for call in leaving:
            call.leave()
        self.assertEqual((self.count_calls(), self.values([staying])), (2, [b"%d" % (READS - 1)]))

    def test_a_database_that_hangs(self) -> None:
        """All reads fail in time, and later ones work when it answers again."""
        calls = [self.read(each) for each in self.revisions]
        self.database.measure()
        self.member.clock.pump([SILENT_S / 2] * 3)
        self.assertEqual({type(call.error) for call in calls}, {NoDatabaseError})
        self.worker.release()
        self.assertEqual(self.values([self.read(self.revisions[0])]), [b"0"])

    def test_damage(self) -> None:
        """A missing row stops the member, so that it heals, and is not served as a key without a value."""
        self.worker.release()
        self.patch(self.member.backend, "rows", lambda revisions: [])
        self.assertIsNotNone(self.read(self.revisions[0]).error)
        self.assertIsInstance(self.member.station.failures.pop(), DamagedError)
