"""Conversion of exceptions to gRPC status."""

from google.protobuf.message import DecodeError
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.errors import Code, CompactedError, NoDatabaseError, RPCError, UnexpectedError
from twistedkv.protocols.status import status_of
from twistedkv.storage.backend import BackendError


class StatusTests(SynchronousTestCase):
    """The status for the client, and what is logged."""

    def test_refusals_are_not_logged(self) -> None:
        """A KVError gives its own code and text."""
        logged: list[object] = []
        cases = {
            CompactedError(): (11, "etcdserver: mvcc: required revision has been compacted"),
            RPCError(Code.ABORTED, "as it says"): (10, "as it says"),
        }
        for error, status in cases.items():
            self.assertEqual(status_of(error, "/a/b", lambda *args: logged.append(args)), status)
        self.assertEqual(logged, [])

    def test_undecodable_requests(self) -> None:
        """A malformed request gives INTERNAL with grpc-go's text, which differs for streams."""
        texts = {
            False: "grpc: error unmarshalling request: broken",
            True: "grpc: failed to unmarshal the received message broken",
        }
        for streaming, text in texts.items():
            self.assertEqual(status_of(DecodeError("broken"), "/a/b", self.fail, streaming), (13, text))

    def test_a_failing_database(self) -> None:
        """The client gets UNAVAILABLE, so that it tries another member. Only the log names the database."""
        logged: list[BaseException] = []
        error = BackendError("postgresql://db/kv: connection refused")
        self.assertEqual(status_of(error, "/a/b", lambda each, _: logged.append(each)), (14, NoDatabaseError.text))
        self.assertEqual(logged, [error])

    def test_bugs_are_logged(self) -> None:
        """Any other exception gives UNKNOWN without its text, and is logged with the method's path."""
        logged: list[tuple[BaseException, str]] = []
        bug = ZeroDivisionError("oops")
        self.assertEqual(status_of(bug, "/a/b", lambda *args: logged.append(args)), (2, UnexpectedError.text))
        self.assertEqual(logged, [(bug, "/a/b")])
