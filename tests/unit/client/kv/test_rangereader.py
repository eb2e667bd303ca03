"""Reading ranges of any size with the public client."""

from collections.abc import Callable

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client.client import Client
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.errors import CompactedError, KVError, OldAuthRevisionError, PermissionDeniedError, StoppedError
from twistedkv.keyspace.comparing import read_keys
from twistedkv.pb.methods import AUTHENTICATE, RANGE, RANGE_STREAM, TXN, Method
from twistedkv.pb.rpc_pb2 import (
    AuthenticateResponse,
    CompactionRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RangeStreamResponse,
)
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.server.core.readmemory import ResponseTooLargeError

KEYS = [b"k%03d" % number for number in range(300)]


class RangeReaderTests(MemoryClusterCase):
    """Two servers with :data:`KEYS`."""

    def setUp(self) -> None:
        super().setUp()
        for key in (b"a", *KEYS, b"z"):
            self.put(key, b"old")
        self.revision = self.member.store.revision
        self.called: list[Method] = []
        for method in (RANGE, RANGE_STREAM):
            self.before(method, lambda call: self.called.append(call.method))
        self.channel(1, 2)

    def put(self, key: bytes, value: bytes) -> None:
        self.member.call("Put", PutRequest(key=key, value=value))

    def before(self, method: Method, act: Callable[[Call], None]) -> None:
        """Do something before a method is called. If it ends the call, the method is not called."""
        served = self.cluster.methods[method.path].service

        def serve(call: Call) -> None:
            act(call)
            if not call.done:
                served(call)

        self.cluster.replace(ServerMethod(method, serve))

    async def read(self, reader: RangeReader) -> list[bytes]:
        """Read all values, which must be the old ones, while they change. Returns the keys."""
        found = []
        async for pair in reader:
            if len(found) % 50 == 0:
                self.put(KEYS[-1], b"new")
            self.assertEqual(pair.value, b"old")
            found.append(pair.key)
        return found

    def check(self) -> None:
        """All keys are read once, as of one revision."""
        reader = Client.over(self.channels[0]).scan("k")
        reading = self.begin(self.read(reader))
        self.cluster.advance(1.0)
        self.assertEqual(self.successResultOf(reading), KEYS)
        self.assertEqual((reader.revision, reader.count, reader.is_done), (self.revision, len(KEYS), True))

    def called_paths(self) -> list[str]:
        return [each.path.rpartition("/")[2] for each in self.called]

    def test_one_stream(self) -> None:
        """The first keys are read by Range, and all others by one stream."""
        self.check()
        self.assertEqual(self.called_paths(), ["Range", "RangeStream"])

    def test_a_server_without_streams(self) -> None:
        """A server without RangeStream, such as etcd before 3.7, is asked for it only once."""
        del self.cluster.methods[RANGE_STREAM.path]
        self.check()
        self.assertEqual(self.called_paths(), ["Range", "Range"])

    def test_pages_shrink_under_a_memory_limit(self) -> None:
        """Only the refusal of a single key ends the scan."""

        def refuse(call: Call) -> None:
            if not 0 < RangeRequest.FromString(call.message).limit <= most_keys:
                call.fail(ResponseTooLargeError())

        for method in (RANGE, RANGE_STREAM):
            self.before(method, refuse)
        most_keys = 50
        self.check()
        most_keys = 0
        reading = self.begin(self.read(RangeReader(self.channels[0], b"k")))
        self.cluster.advance(1.0)
        self.failureResultOf(reading, KVError)

    def test_batches_of_names_shrink_under_a_memory_limit(self) -> None:
        self.before(TXN, lambda call: call.fail(ResponseTooLargeError()) if len(call.message) > 50 else None)
        reading = self.begin(read_keys(self.channels[0], KEYS[:20]))
        self.cluster.advance(1.0)
        self.assertEqual(sorted(self.successResultOf(reading)), KEYS[:20])

    def test_a_lost_stream(self) -> None:
        """Reading continues after the last key, on another server."""

        def interrupt(call: Call) -> None:
            if RANGE_STREAM not in self.called:
                self.called.append(RANGE_STREAM)
                request = RangeRequest.FromString(call.message)
                request.limit = 7
                response = RangeResponse.FromString(self.member.call("Range", request).sent[0])
                call.send(RangeStreamResponse(range_response=RangeResponse(kvs=response.kvs)).SerializeToString())
                call.fail(StoppedError())

        self.before(RANGE_STREAM, interrupt)
        self.check()
        self.assertEqual(self.called_paths(), ["Range", "RangeStream", "Range"])
        self.assertEqual(self.cluster.accepted, [1, 2])

    def test_changed_permissions(self) -> None:
        """A change of any user's permissions ends all streams. Reading continues after another login."""

        def log_in(call: Call) -> None:
            self.called.append(AUTHENTICATE)
            call.reply(AuthenticateResponse(token="token").SerializeToString())

        self.cluster.replace(ServerMethod(AUTHENTICATE, log_in))
        self.channels.insert(0, self.channel(user="ann", password="secret"))

        def refuse(call: Call) -> None:
            if len(self.called) == 2:
                call.fail(OldAuthRevisionError())

        self.before(RANGE_STREAM, refuse)
        self.check()
        self.assertEqual(self.called_paths(), ["Authenticate", "Range", "Authenticate", "Range"])

    def check_refusal(self, act: Callable[[Call], None], error: type[KVError]) -> None:
        self.before(RANGE_STREAM, act)
        self.failureResultOf(self.begin(self.read(RangeReader(self.channels[0], b"k"))), error)

    def test_refusal(self) -> None:
        """An error that would occur again ends the iteration."""
        self.check_refusal(lambda call: call.fail(PermissionDeniedError()), PermissionDeniedError)

    def test_compaction(self) -> None:
        """If the revision is compacted, the iteration ends with an error."""
        self.check_refusal(lambda _: self.compact(), CompactedError)

    def compact(self) -> None:
        self.put(b"a", b"new")
        self.member.call("Compact", CompactionRequest(revision=self.member.store.revision))

    def test_skipped_keys(self) -> None:
        """Keys can be skipped at any page."""

        async def skip() -> list[bytes]:
            found: list[bytes] = []
            async for page in (reader := RangeReader(self.channels[0], b"k")).pages():
                found += [pair.key for pair in page]
                if found[-1] > b"k1":
                    reader.skip_past(b"k1")
                if found[-1] > b"k2":
                    reader.skip_past(b"k2")
            return found

        found = self.run_now(skip())
        self.assertEqual(found, sorted(set(found)))
        self.assertEqual(found[:101], KEYS[:101])
        self.assertLess(len(found), 220)
        self.assertEqual({key[:2] for key in found}, {b"k0", b"k1", b"k2"})
