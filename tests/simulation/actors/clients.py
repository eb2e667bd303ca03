"""Clients that read and write keys, one request at a time, through any member.

Each response is immediately compared with the true history. It must not be older than any response that a client got
before the request. All operations on a key are also recorded, and checked for linearizability at the end.
"""

from typing import Any
from zlib import crc32

from tests.simulation.actors.actor import Actor
from tests.simulation.checks.history import Attempt
from tests.simulation.checks.linearizability import OperationKind, Value
from tests.simulation.checks.truth import KeyEvent, Violation
from tests.support.security.encryption import MARKER
from twistedkv.errors import CompactedError, KVError, LeaseNotFoundError, NoSpaceError
from twistedkv.pb.methods import DELETE_RANGE, PUT, RANGE, TXN, Method
from twistedkv.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest

FIRST_KEY, END_KEY = b"k", b"m"  # all keys of the simulation are in this range

_REFUSALS = (NoSpaceError, LeaseNotFoundError, CompactedError)  # After these errors, nothing was changed.


class SimulatedClient(Actor):
    """A client that makes random requests for some keys.

    Args:
        name: begins all values that it writes.
    """

    def __init__(self, world: Any, name: str) -> None:
        super().__init__(world, world.plan.client_pause_s)
        self._name = name
        self._truth = world.truth
        self._history = world.history
        self._keys = [b"k%d" % number for number in range(world.plan.keys)]
        self._number = 0
        self._last: dict[bytes, Value] = {}  # the last value seen of each key

    async def act(self) -> None:
        weights = {
            self._get: 30,
            self._put: 34,
            self._delete: 8,
            self._swap: 14,
            self._put_two: 5,
            self._list: 4,
            self._look: 6,
            self._look_back: 3,
        }
        (request,) = self.random.choices(list(weights), list(weights.values()))
        self.connect()  # an operation that no member receives is not a part of the history
        await request(self.random.choice(self._keys))

    # --- requests ------------------------------------------------------------------------------------

    async def _get(self, key: bytes) -> None:
        attempt = Attempt(self._history, OperationKind.GET, key, None, None)
        response = await self._ask(RANGE, RangeRequest(key=key), attempt)
        revision = response.header.revision
        attempt.answered(revision, changed=False, seen=self._seen(key, response.kvs))
        self._must_be(key, response.kvs, revision)

    async def _put(self, key: bytes) -> None:
        value = self._new_value()
        attempt = Attempt(self._history, OperationKind.PUT, key, value, None)
        response = await self._ask(
            PUT, PutRequest(key=key, value=value, prev_kv=True, message=_message(value)), attempt
        )
        revision = response.header.revision
        shown = [response.prev_kv] if response.HasField("prev_kv") else []
        attempt.answered(revision, changed=True, seen=self._seen(key, shown))
        self._must_be(key, shown, revision - 1)
        self._change_must_be(key, value, revision)

    async def _delete(self, key: bytes) -> None:
        attempt = Attempt(self._history, OperationKind.DELETE, key, None, None)
        response = await self._ask(DELETE_RANGE, DeleteRangeRequest(key=key, prev_kv=True, message=b"gone"), attempt)
        revision = response.header.revision
        deleted = bool(response.deleted)
        attempt.answered(revision, changed=deleted, seen=self._seen(key, response.prev_kvs))
        self._must_be(key, response.prev_kvs, revision - deleted)
        if deleted:
            self._change_must_be(key, None, revision)

    async def _swap(self, key: bytes) -> None:
        expected, value = self._last.get(key), self._new_value()
        attempt = Attempt(self._history, OperationKind.SWAP, key, value, expected)
        if expected is None:
            compare = Compare(key=key, target=Compare.CREATE, create_revision=0)
        else:
            compare = Compare(key=key, target=Compare.VALUE, value=expected)
        request = TxnRequest(
            compare=[compare],
            success=[RequestOp(request_put=PutRequest(key=key, value=value))],
            failure=[RequestOp(request_range=RangeRequest(key=key))],
            message=_message(value),
        )
        response = await self._ask(TXN, request, attempt)
        revision = response.header.revision
        if response.succeeded:
            attempt.answered(revision, changed=True, seen=expected, swapped=True)
            self._change_must_be(key, value, revision)
        else:
            pairs = response.responses[0].response_range.kvs
            attempt.answered(revision, changed=False, seen=self._seen(key, pairs), swapped=False)
            self._must_be(key, pairs, revision)

    async def _put_two(self, key: bytes) -> None:
        """Put two keys in one transaction. No other request writes these keys."""
        value, floor = self._new_value(), self._history.revision
        pair = (b"%b.one" % key, b"%b.two" % key)
        request = TxnRequest(success=[RequestOp(request_put=PutRequest(key=each, value=value)) for each in pair])
        revision = (await self._ask(TXN, request)).header.revision
        self._history.told(revision, floor, changed=True)
        for each in pair:
            self._change_must_be(each, value, revision)

    async def _list(self, _: bytes) -> None:
        """Read all keys, which takes several slices. A compaction is no reason for that to fail."""
        floor = self._history.revision
        try:
            response = await self._ask(RANGE, RangeRequest(key=FIRST_KEY, range_end=END_KEY))
        except CompactedError:
            raise Violation(f"{self._name} was told that the current revision is compacted") from None
        self._history.told(response.header.revision, floor, changed=False)
        self._truth.check_listing(self._name, response.kvs, response.header.revision)

    async def _look(self, key: bytes) -> None:
        """Make a serializable read, which may return any past state."""
        response = await self._ask(RANGE, RangeRequest(key=key, serializable=True))
        self._must_be(key, response.kvs, response.header.revision)

    async def _look_back(self, key: bytes) -> None:
        """Read an old revision, which may be compacted."""
        revision = self.random.randrange(1, self._history.revision + 2)
        response = await self._ask(RANGE, RangeRequest(key=key, revision=revision))
        self._must_be(key, response.kvs, revision)

    async def _ask(self, method: Method, request: Any, attempt: Attempt | None = None) -> Any:
        try:
            return await self.ask(method, request, self.random.choice([0.5, 3.0, 9.0]))
        except KVError as error:
            if attempt is not None and not isinstance(error, _REFUSALS):
                attempt.unknown()
            raise

    # --- values --------------------------------------------------------------------------------------

    def _new_value(self) -> bytes:
        """A unique value, with the marker that encryption has to hide."""
        self._number += 1
        value = b"%b-%d %b" % (self._name.encode(), self._number, MARKER)
        return value + bytes(self.world.plan.value_bytes) if self.random.random() < 0.2 else value

    def _seen(self, key: bytes, pairs: Any) -> Value:
        """Remember and return the key's value in a response."""
        value = self._last[key] = pairs[0].value if pairs else None
        return value

    def _must_be(self, key: bytes, pairs: Any, revision: int) -> None:
        """Check that a response shows the key as it was at ``revision``."""
        event = self._truth.at(key, revision)
        shown = KeyEvent.of(pairs[0]) if pairs else None
        if shown != event:
            raise Violation(f"{self._name} was shown {shown} for {key!r} at revision {revision}, and it was {event}")

    def _change_must_be(self, key: bytes, value: Value, revision: int) -> None:
        """Check that an acknowledged change was made at ``revision``."""
        events = self._truth.events_of(revision)
        if not any(event.key == key and event.value == value for event in events):
            raise Violation(f"{self._name} was told that {key!r} became {value!r} at {revision}, and there is {events}")


def _message(value: bytes) -> bytes:
    """The message of a write. Half of them have none."""
    return b"%x" % crc32(value) if crc32(value) % 2 else b""
