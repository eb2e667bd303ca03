"""A member whose database stores less than ``--max-request-bytes`` allows."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.members.services import ServingMember
from twistedkv.errors import RequestTooLargeError
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.storage.memory import MemoryBackend


class SizeLimitTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.limit_bytes = 100_000
        MemoryBackend.size_refusal = staticmethod(lambda size: "raise it" if size > self.limit_bytes else "")
        self.addCleanup(delattr, MemoryBackend, "size_refusal")
        self.warnings = logged_warnings(self)
        self.member = ServingMember()
        self.addCleanup(self.member.stop)

    def put(self, size_bytes: int) -> object:
        return self.member.call("Put", PutRequest(key=b"a", value=bytes(size_bytes))).error

    def test_only_large_requests_are_refused(self) -> None:
        """The start warns, and the member follows the limit when it changes."""
        self.assertEqual(sum("raise it" in text for text in self.warnings), 1)
        self.assertIsInstance(self.put(100_000), RequestTooLargeError)
        self.assertIsNone(self.put(99_000))
        self.limit_bytes = 50_000
        self.assertIsInstance(self.put(99_000), RequestTooLargeError)
        self.assertEqual(sum("raise it" in text for text in self.warnings), 2)
