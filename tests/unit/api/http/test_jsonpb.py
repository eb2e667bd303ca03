"""Protobuf to JSON and back."""

import base64
import json
import random
from collections.abc import Iterator

from google.protobuf import json_format, message_factory
from google.protobuf.message import Message
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.messages import filled
from twistedkv.api.http.jsonpb import MAX_NESTING, from_json, stream_from_json, to_json
from twistedkv.gocompat.jsonparse import JSONError
from twistedkv.pb import auth_pb2, kv_pb2, lease_pb2, membership_pb2, rpc_pb2, v3election_pb2, v3lock_pb2

MODULES = (rpc_pb2, kv_pb2, auth_pb2, lease_pb2, membership_pb2, v3lock_pb2, v3election_pb2)
CLASSES: list[type[Message]] = [
    message_factory.GetMessageClass(descriptor)
    for module in MODULES
    for descriptor in module.DESCRIPTOR.message_types_by_name.values()
]

_FIELDS = ("key", "limit", "sort_order", "sortOrder", "serializable", "range_end", "other")
_TEXTS = st.text(max_size=4) | st.sampled_from(
    ("5", "-0", "05", "+5", " 5", "5_0", "\u0665", "ASCEND", "Zg==", "Zg====", "Zm9v=", "")
)
_PLAIN = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False)
_VALUES = st.recursive(
    _PLAIN | _TEXTS, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(_TEXTS, inner, max_size=2)
)
_BODIES = st.dictionaries(st.sampled_from(_FIELDS), _VALUES, max_size=3)


def messages(seed: int, rounds: int = 1) -> Iterator[Message]:
    """Random messages of every type."""
    dice = random.Random(seed)
    for _ in range(rounds):
        for cls in CLASSES:
            yield filled(cls(), dice)


def names(node: object) -> object:
    """The names of an object in their order, and those within."""
    if isinstance(node, dict):
        return [(name, names(value)) for name, value in node.items()]
    return [names(value) for value in node] if isinstance(node, list) else None


def nested(levels: int) -> bytes:
    """A transaction in a transaction, so many times."""
    return b'{"success":[{"request_txn":' * levels + b"{}" + b"}]}" * levels


class WritingTests(SynchronousTestCase):
    """Messages to JSON."""

    @given(st.integers(0, 1 << 32))
    @settings(max_examples=20, deadline=None)
    def test_values_are_those_of_protobufs_own_mapping(self, seed: int) -> None:
        """JSON of any message says the same as protobuf's canonical mapping with original names."""
        for message in messages(seed):
            ours = json.loads(to_json(message))
            self.assertEqual(ours, json_format.MessageToDict(message, preserving_proto_field_name=True))

    def test_fields_come_in_the_order_of_their_declaration(self) -> None:
        """The order of the names is that of the .proto file, as jsonpb gives it."""
        for message in messages(7):
            declared = [field.name for field in message.DESCRIPTOR.fields]
            written = list(json.loads(to_json(message)))
            self.assertEqual(written, sorted(written, key=declared.index))

    def test_declaration_counts_even_where_numbers_do_not_rise(self) -> None:
        """An Entry of the Raft log declares Term and Index before Type."""
        from twistedkv.pb import raft_pb2

        entry = raft_pb2.Entry(Type=1, Term=2, Index=3)
        self.assertEqual(to_json(entry), b'{"Term":"2","Index":"3","Type":"EntryConfChange"}')

    def test_kinds_of_values(self) -> None:
        """64-bit integers are strings, 32-bit ones are not, bytes are base64, zeros are absent, empty messages stay."""
        self.assertEqual(
            to_json(rpc_pb2.HashKVResponse(header={}, hash=4294967295, compact_revision=-1)),
            b'{"header":{},"hash":4294967295,"compact_revision":"-1"}',
        )
        self.assertEqual(to_json(kv_pb2.KeyValue(key=b"\xff\xfe\xfd", value=b"a")), b'{"key":"//79","value":"YQ=="}')
        self.assertEqual(to_json(kv_pb2.Event(type=1, kv={})), b'{"type":"DELETE","kv":{}}')
        self.assertEqual(to_json(rpc_pb2.RangeRequest(sort_order=99)), b'{"sort_order":99}')
        self.assertEqual(to_json(rpc_pb2.Compare(version=0)), b'{"version":"0"}')

    def test_strings_are_escaped_as_go_does_it(self) -> None:
        """Characters that mean something to HTML or JavaScript are escaped, others stay UTF-8."""
        message = rpc_pb2.AuthUserListResponse(users=["<a>&", '"\\/', "\b\f\n\r\t\x01\x7f", "é😀\u2028"])
        self.assertEqual(
            to_json(message).decode(),
            r'{"users":["\u003ca\u003e\u0026","\"\\/","\b\f\n\r\t\u0001' + '\x7f","é😀' + r'\u2028"]}',
        )


class ReadingTests(SynchronousTestCase):
    """JSON to messages."""

    @given(st.integers(0, 1 << 32))
    @settings(max_examples=20, deadline=None)
    def test_what_was_written_is_read_again(self, seed: int) -> None:
        """Every message survives the way to JSON and back, also if other data follow."""
        for message in messages(seed):
            body = to_json(message)
            self.assertEqual(from_json(body, type(message)), message)
            self.assertEqual(from_json(body + b" trailing", type(message)), message)  # orjson refuses this

    @given(st.integers(0, 1 << 32))
    @settings(max_examples=20, deadline=None)
    def test_lower_camel_case_is_read_too(self, seed: int) -> None:
        """The canonical mapping with its own names gives the same message."""
        for message in messages(seed):
            body = json_format.MessageToJson(message).encode()
            self.assertEqual(from_json(body, type(message)), message)

    def test_the_first_value_counts(self) -> None:
        """An empty body is an empty message, and what follows the first value is not looked at."""
        for body in (b"", b" \n", b"null", b"nullx", b"{}", b"{}{", b'{} {"key":5}'):
            self.assertEqual(from_json(body, rpc_pb2.RangeRequest), rpc_pb2.RangeRequest(), body)

    def test_the_last_value_of_a_repeated_name_counts(self) -> None:
        """Earlier values are ignored, even if they are invalid."""
        self.assertEqual(from_json(b'{"key":"x","key":"Zm9v"}', rpc_pb2.RangeRequest).key, b"foo")

    def test_go_reads_arrays_of_numbers_as_bytes(self) -> None:
        """Go takes [102,111] for bytes, and null for a zero."""
        self.assertEqual(from_json(b'{"key":[102,111,null]}', rpc_pb2.RangeRequest).key, b"fo\0")

    def test_broken_unicode_is_replaced(self) -> None:
        """Each byte that is not UTF-8, and each lone surrogate, becomes one U+FFFD."""
        for written, read in ((b"a\xe2\x82z\xff", "a\ufffd\ufffdz\ufffd"), (b"\\ud83d\\ude00\\ude00x", "😀\ufffdx")):
            message = from_json(b'{"role":"%b"}' % written, rpc_pb2.AuthRoleGetRequest)
            self.assertEqual(message.role, read)

    def test_errors_say_where(self) -> None:
        """The text of an error has the line and column of a syntax error, or the field with an invalid value."""
        for body, text in (
            (b"nox", "line 1, column 1: Expecting value"),
            (b'{"key":"Zm9v"', "line 1, column 14: Expecting ',' delimiter"),
            (b'{"key":\n"\t"}', "line 2, column 2: Invalid control character at"),
            (b'{"key":"Zm9v="}', "key: invalid base64"),
            (b'{"key":[300]}', "key: bytes must be in range(0, 256)"),
            (b'{"limit":1.5}', "limit: expected an integer"),
            (b'{"limit":"1.5"}', "limit: expected an integer"),
            (b'{"limit":""}', "limit: expected an integer"),
            (b'{"limit":1e16}', "limit: expected an integer"),  # longer numbers have lost digits as a float
            (b'{"limit":9223372036854775808}', "limit: Value out of range: 9223372036854775808"),
            (b'{"serializable":"true"}', "serializable: expected true or false"),
            (b'{"sort_order":true}', "sort_order: expected an integer"),
            (b"[]", "expected an object"),
            (b'{"limit":NaN}', "NaN is not JSON"),
        ):
            error = self.assertRaises(JSONError, from_json, body, rpc_pb2.RangeRequest)
            self.assertEqual(str(error), text, body)
        body = b'{"success":[{"request_put":{"key":5}}]}'
        error = self.assertRaises(JSONError, from_json, body, rpc_pb2.TxnRequest)
        self.assertEqual(str(error), "success: request_put: key: expected base64")

    def test_nesting_has_a_limit(self) -> None:
        """As deep as protobuf carries is read and can be sent on; deeper is refused, not crashed on."""
        levels = MAX_NESTING // 2
        message = from_json(nested(levels), rpc_pb2.TxnRequest)
        self.assertEqual(rpc_pb2.TxnRequest.FromString(message.SerializeToString()), message)
        self.assertEqual(from_json(nested(levels) + b" x", rpc_pb2.TxnRequest), message)
        for deeper in (levels + 1, 300, 3000):
            self.assertRaises(JSONError, from_json, nested(deeper), rpc_pb2.TxnRequest)

    def test_deep_unknown_values_are_skipped(self) -> None:
        """A field that nobody knows may be nested ten thousand deep."""
        body = b'{"a":' + b"[" * 9_999 + b"]" * 9_999 + b',"limit":"5"}'
        self.assertEqual(from_json(body, rpc_pb2.RangeRequest).limit, 5)

    def test_long_numbers(self) -> None:
        """A number with thousands of digits is skipped in an unknown field, and refused in others."""
        digits = b"9" * 5000
        self.assertEqual(from_json(b'{"a":%b,"limit":"5"}' % digits, rpc_pb2.RangeRequest).limit, 5)
        for value in (digits, b'"%b"' % digits):
            self.assertRaises(JSONError, from_json, b'{"limit":%b}' % value, rpc_pb2.RangeRequest)

    def test_one_member_of_a_oneof(self) -> None:
        """A second member of a oneof is refused, so that no operation is silently dropped; ``null`` is no member."""
        body = b'{"success":[{"requestPut":{},"request_range":{}}]}'
        error = self.assertRaises(JSONError, from_json, body, rpc_pb2.TxnRequest)
        text = "success: request_range: request_put is already set, and only one of them is allowed"
        self.assertEqual(str(error), text)
        op = from_json(b'{"request_put":{},"request_range":null}', rpc_pb2.RequestOp)
        self.assertEqual(op.WhichOneof("request"), "request_put")

    def test_unknown_names_of_enums_are_ignored(self) -> None:
        """The field keeps its default; in an array, the element is left out."""
        self.assertEqual(from_json(b'{"sort_order":"UP"}', rpc_pb2.RangeRequest), rpc_pb2.RangeRequest())
        watch = from_json(b'{"filters":["NOTHING","NODELETE"]}', rpc_pb2.WatchCreateRequest)
        self.assertEqual(list(watch.filters), [rpc_pb2.WatchCreateRequest.NODELETE])

    def test_integers_with_an_exponent(self) -> None:
        """A number without a fraction is an integer, however it is written."""
        for value in (b"1000", b"1e3", b"1000.0", b'"1E+3"', b'"1000"'):
            self.assertEqual(from_json(b'{"limit":%b}' % value, rpc_pb2.RangeRequest).limit, 1000, value)

    def test_streams_are_read_one_by_one(self) -> None:
        """Values in a row are messages in a row; a bad one ends it after the good ones."""
        stream = stream_from_json(b'{"ID":1}{"ID":"2"}\n null x', rpc_pb2.LeaseKeepAliveRequest)
        self.assertEqual([next(stream).ID, next(stream).ID, next(stream).ID], [1, 2, 0])
        self.assertRaises(JSONError, next, stream)
        self.assertEqual(list(stream), [])


class Base64Tests(SynchronousTestCase):
    """Values of type bytes."""

    @given(st.binary(max_size=20))
    @settings(max_examples=200, deadline=None)
    def test_line_breaks_are_ignored(self, data: bytes) -> None:
        """Any bytes are decoded, also if there are line breaks between the characters."""
        text = base64.b64encode(data).decode()
        for value in (text, "\r\n".join(text) + "\n"):
            self.assertEqual(from_json(json.dumps({"key": value}).encode(), rpc_pb2.RangeRequest).key, data)

    @given(st.binary(max_size=20))
    @settings(max_examples=200, deadline=None)
    def test_padding_and_alphabet_are_free(self, data: bytes) -> None:
        """Padding may be missing, and the alphabet may be that for URLs."""
        for encoded in (base64.b64encode(data), base64.urlsafe_b64encode(data)):
            for value in (encoded, encoded.rstrip(b"=")):
                self.assertEqual(from_json(b'{"key":"%b"}' % value, rpc_pb2.RangeRequest).key, data)

    def test_invalid_base64(self) -> None:
        """Incomplete or extra padding, mixed alphabets and data after the end are refused."""
        for text in ("Z", "Zg=", "Zg===", "Zg====", "=", "Z===", "Zm8==", "Zg==Zg==", "Zm-/", "Zm9v ", "Zm\xe99"):
            self.assertRaises(JSONError, from_json, json.dumps({"key": text}).encode(), rpc_pb2.RangeRequest)
