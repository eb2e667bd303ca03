"""The writes of Kubernetes: transactions that create an object, or update it if it still has the expected revision."""

from collections import deque
from collections.abc import Callable
from time import perf_counter

from tests.support.load.loop import LoadError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.protocols.grpc.client import GrpcClientConnection

OBJECTS_PER_CLIENT = 10  # Each client updates this many objects in turn.
_TXN = "/etcdserverpb.KV/Txn"


class ObjectLoad:
    """A client that creates new objects all the time, or updates some of its own. One request is in flight.

    Args:
        prefix: of its keys, which no other client uses.
        value: of each object.
        updates: create :data:`OBJECTS_PER_CLIENT` objects, then only update them.
        done: called with the seconds that each request took.
    """

    def __init__(self, prefix: bytes, value: bytes, updates: bool, done: Callable[[float], None]) -> None:
        self.created = 0
        self.in_flight = 0
        self._prefix = prefix
        self._value = value
        self._updates = updates
        self._done = done
        self._revisions: deque[tuple[bytes, int]] = deque()  # of its objects; the next one to update is first
        self._connection = GrpcClientConnection()

    @property
    def is_ready(self) -> bool:
        """Whether all further requests are of the kind that is measured."""
        return not self._updates or self.created >= OBJECTS_PER_CLIENT

    def start(self) -> bytes:
        """Return the first bytes to send."""
        self._connection.start()
        self._write()
        return self._connection.take_output()

    def receive(self, data: bytes) -> bytes:
        """Process received bytes, and return the bytes to send."""
        self._connection.receive(data)
        return self._connection.take_output()

    def _write(self) -> None:
        if self._updates and self.is_ready:
            key, revision = self._revisions.popleft()
        else:
            key, revision = b"%b/%08d" % (self._prefix, self.created), 0
            self.created += 1
        self.in_flight += 1
        started = perf_counter()

        def on_reply(code: int, text: str, answer: bytes) -> None:
            if code:
                raise LoadError(f"a transaction failed with {code}: {text}")
            response = pb.TxnResponse.FromString(answer)
            if not response.succeeded:
                raise LoadError(f"{key!r} does not have revision {revision}")
            self._done(perf_counter() - started)
            self.in_flight -= 1
            if self._updates:
                self._revisions.append((key, response.header.revision))
            self._write()

        self._connection.call(_TXN, write_if_unchanged(key, revision, self._value).SerializeToString(), on_reply)


def write_if_unchanged(key: bytes, revision: int, value: bytes) -> pb.TxnRequest:
    """Write an object if its last revision is this one, or 0 for a new object; otherwise read it."""
    unchanged = pb.Compare(key=key, target=pb.Compare.MOD, result=pb.Compare.EQUAL, mod_revision=revision)
    put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))
    get = pb.RequestOp(request_range=pb.RangeRequest(key=key))
    return pb.TxnRequest(compare=[unchanged], success=[put], failure=[get])
