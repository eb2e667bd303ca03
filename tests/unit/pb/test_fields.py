"""Hand-written encoders write every field that the ``.proto`` files declare."""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message
from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.steps import answered
from twistedkv.pb import raft_pb2
from twistedkv.pb.encode import HeaderEncoder
from twistedkv.pb.rpc_pb2 import (
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
    WatchResponse,
)
from twistedkv.raft import messages as raft
from twistedkv.raft.wire import decode_message, encode_message
from twistedkv.scheduling.slices import SLICE, at_once
from twistedkv.state.lease import Lessor
from twistedkv.state.operations import Transaction
from twistedkv.state.responses import ApplyResult
from twistedkv.state.txn import RequestExecutor
from twistedkv.state.watch.budget import SliceBudget
from twistedkv.state.watch.events import EventList, ResponseEncoder, WatchOptions, id_field
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import KeyChange, Store

LEASE = 7
HEADER = HeaderEncoder(cluster_id=1, member_id=2)


def messages_in(message: Message) -> Iterator[Message]:
    """A message and all messages inside it."""
    yield message
    for field, value in message.ListFields():
        if field.message_type is not None:
            for each in value if field.is_repeated else [value]:
                yield from messages_in(each)


def unset_fields(responses: Iterable[Message]) -> set[str]:
    """The fields, such as ``Event.type``, that are set in none of the messages of their type."""
    used: dict[Descriptor, set[str]] = defaultdict(set)
    for response in responses:
        for message in messages_in(response):
            used[message.DESCRIPTOR] |= {field.name for field, _ in message.ListFields()}
    return {f"{kind.name}.{name}" for kind, names in used.items() for name in {*kind.fields_by_name} - names}


class FieldTests(SynchronousTestCase):
    """Requests whose responses use every field.

    If one of these tests fails for a new field, the field is in the ``.proto`` file, but no response can have it yet.
    Add it to the encoder, or append it to the encoded response as a message of its own; see ``pb/encode.py``.
    """

    def setUp(self) -> None:
        lessor = Lessor(2)
        lessor.grant(LEASE, 60)
        self.executor = RequestExecutor(Store(KeyIndex(1 << 20)), lessor)
        for key in (b"a", b"b"):
            self.executor.put(PutRequest(key=key, value=b"1", lease=LEASE))

    def encoded(self, done: ApplyResult) -> bytes:
        done = answered(done)
        return HEADER.field(done.revision, 3) + done.body

    def test_responses_of_the_kv_service(self) -> None:
        """Range, Put, DeleteRange and Txn, alone and in a transaction."""
        get = RangeRequest(key=b"a", range_end=b"c", limit=1)
        put = PutRequest(key=b"a", value=b"2", lease=LEASE, prev_kv=True)
        delete = DeleteRangeRequest(key=b"b", prev_kv=True)
        inner = TxnRequest(success=[RequestOp(request_range=get)])
        operations = [
            RequestOp(request_range=get),
            RequestOp(request_put=put),
            RequestOp(request_delete_range=delete),
            RequestOp(request_txn=inner),
        ]
        txn = TxnResponse.FromString(self.encoded(self.executor.txn(Transaction.of(TxnRequest(success=operations)))))
        self.executor.put(PutRequest(key=b"b", value=b"3", lease=LEASE))
        alone = (
            RangeResponse.FromString(self.encoded(self.executor.range(get))),
            PutResponse.FromString(self.encoded(self.executor.put(put))),
            DeleteRangeResponse.FromString(self.encoded(self.executor.delete(delete))),
        )
        for response in (txn, *alone):
            self.assertEqual(unset_fields([response]), set())

    def test_watch_responses(self) -> None:
        """Responses with events. Those about the watch itself are encoded by protobuf."""
        pair = self.executor.store.index.get(b"a")
        assert pair is not None
        encoder = ResponseEncoder(HEADER, fragment_bytes=1)
        events = EventList([5, 5], [KeyChange(b"a", pair, pair, deleted=True)] * 2)
        options = WatchOptions(b"a", b"", prev_kv=True, fragment=True)
        responses = at_once(encoder.with_events(events, range(2), options, HEADER.field(5, 3), 0, SliceBudget(SLICE)))
        messages = [b"".join((each.header, id_field(1), *each.parts)) for each in responses]
        about_watch = {"created", "canceled", "compact_revision", "cancel_reason"}
        self.assertEqual(
            unset_fields(map(WatchResponse.FromString, messages)),
            {f"WatchResponse.{name}" for name in about_watch},
        )

    def test_raft_messages(self) -> None:
        """Messages between members, which are also decoded by hand."""
        snapshot = raft.Snapshot(raft.SnapshotMeta(1, 2, raft.ConfState((1,), (2,), (3,), (4,), True)), b"state")
        entry = raft.Entry(1, 2, b"data", raft.EntryType.CONF_CHANGE)
        message = raft.Message(raft.MessageType.SNAPSHOT, 1, 2, 3, 4, 5, [entry], 6, snapshot, True, 7, b"context")
        encoded = encode_message(message)
        self.assertEqual(unset_fields([raft_pb2.Message.FromString(encoded)]), set())
        self.assertEqual(decode_message(encoded), message)
