"""The hand-written encoders produce the same bytes as protobuf."""

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.pb.encode import (
    DELETED_PAIRS,
    RANGE_PAIRS,
    HeaderEncoder,
    deleted_count,
    key_value,
    one_pair_body,
    prefixed,
    range_end,
    repeated,
    revision_header,
    txn_put,
    txn_response_head,
    varint,
    varint_of_id,
)
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import (
    DeleteRangeResponse,
    PutResponse,
    RangeResponse,
    ResponseHeader,
    ResponseOp,
    TxnResponse,
)

u64 = st.integers(0, (1 << 64) - 1)
i64 = st.integers(-(1 << 63), (1 << 63) - 1)
revision = st.integers(0, (1 << 63) - 1)
pairs = st.builds(KeyValue, key=st.binary(min_size=1), value=st.binary(max_size=300), mod_revision=i64, lease=i64)


class VarintTests(SynchronousTestCase):
    """Integers and lengths."""

    def test_sizes(self) -> None:
        """Each byte has seven bits, lowest first; negative numbers take ten bytes (protobuf's encoding guide)."""
        self.assertEqual(varint(0), b"\0")
        self.assertEqual(varint(0x7F), b"\x7f")
        self.assertEqual(varint(0x80), b"\x80\x01")
        self.assertEqual(varint(-1), b"\xff" * 9 + b"\x01")

    @settings(max_examples=50)
    @given(i64.filter(bool))
    def test_any_number(self, number: int) -> None:
        """Every 64-bit integer is encoded like protobuf."""
        self.assertEqual(b"\x18" + varint(number), ResponseHeader(revision=number).SerializeToString())
        unsigned = number % (1 << 64)
        self.assertEqual(varint_of_id(unsigned), varint(unsigned))

    def test_limits_of_each_length(self) -> None:
        """The highest number of each length and the lowest of the next are encoded like protobuf."""
        for number in (edge for bits in range(1, 64) for edge in ((1 << bits) - 1, 1 << bits)):
            self.assertEqual(b"\x08" + varint(number), ResponseHeader(cluster_id=number).SerializeToString())

    @settings(max_examples=100)
    @given(st.binary(min_size=1), st.lists(revision.filter(bool), min_size=2, max_size=3), st.binary(), i64)
    def test_key_value(self, key: bytes, numbers: list[int], value: bytes, lease: int) -> None:
        """A pair is encoded like protobuf, also if it was created by its last change."""
        version, created, modified = numbers[0], numbers[1], numbers[-1]
        pair = KeyValue(
            key=key, create_revision=created, mod_revision=modified, version=version, value=value, lease=lease
        )
        self.assertEqual(key_value(key, created, modified, version, value, lease), pair.SerializeToString())

    @settings(max_examples=50)
    @given(st.binary(max_size=300))
    def test_prefixed(self, body: bytes) -> None:
        """A length-delimited field consists of its tag, the length and the bytes."""
        self.assertEqual(RangeResponse.FromString(prefixed(b"\x0a", b"")), RangeResponse(header=ResponseHeader()))
        self.assertEqual(prefixed(b"\x2a", body) if body else b"", KeyValue(value=body).SerializeToString())


class HeaderTests(SynchronousTestCase):
    """Response headers."""

    @settings(max_examples=50)
    @given(u64, u64, revision, u64)
    def test_any_header(self, cluster: int, member: int, revision: int, term: int) -> None:
        """The header is field 1 of a response, without zeros; encoding it again gives the same bytes."""
        header = ResponseHeader(cluster_id=cluster, member_id=member, revision=revision, raft_term=term)
        expected = RangeResponse(header=header).SerializeToString()
        encoder = HeaderEncoder(cluster, member)
        self.assertEqual(encoder.field(revision, term), expected)
        self.assertEqual(encoder.field(revision, term), expected)

    @settings(max_examples=50)
    @given(st.lists(st.tuples(st.sampled_from((0, 5, 127, 128, 129, 255, 256, 1 << 14)), st.integers(0, 2))))
    def test_header_follows_revision_and_term(self, headers: list[tuple[int, int]]) -> None:
        """What is cached is replaced when the revision or the term changes, in any order."""
        encoder = HeaderEncoder(1, 2)
        for revision, term in headers:
            header = ResponseHeader(cluster_id=1, member_id=2, revision=revision, raft_term=term)
            self.assertEqual(encoder.field(revision, term), RangeResponse(header=header).SerializeToString())

    @settings(max_examples=50)
    @given(revision)
    def test_header_of_an_operation(self, revision: int) -> None:
        """Within a transaction's responses, headers only have the revision."""
        expected = PutResponse(header=ResponseHeader(revision=revision)).SerializeToString()
        self.assertEqual(revision_header(revision), expected)


class BodyTests(SynchronousTestCase):
    """Responses without their headers."""

    def test_pairs_of_any_length(self) -> None:
        """Pairs are encoded like protobuf around each length where the encoding of the length changes."""
        for size in (0, 100, 125, 126, 127, 128, 1019, 1020, 1021, 1022, 1023, 1024, 16_381, 16_384, 1 << 20):
            kv = KeyValue(value=bytes(size))
            expected = RangeResponse(kvs=[kv], count=1).SerializeToString()
            self.assertEqual(one_pair_body(kv.SerializeToString()), expected, size)
            self.assertEqual(repeated(RANGE_PAIRS, [kv.SerializeToString()]) + range_end(1, False), expected, size)

    @settings(max_examples=50)
    @given(st.lists(pairs, max_size=4), st.integers(0, 1000), st.booleans())
    def test_range(self, kvs: list[KeyValue], beyond: int, more: bool) -> None:
        """A range response has pairs, ``more`` and ``count``; ``more`` is never set without pairs."""
        expected = RangeResponse(kvs=kvs, more=more and bool(kvs), count=len(kvs) + beyond)
        encoded = [pair.SerializeToString() for pair in kvs]
        end = range_end(len(kvs) + beyond, more and bool(kvs))
        self.assertEqual(repeated(RANGE_PAIRS, encoded) + end, expected.SerializeToString())

    @settings(max_examples=50)
    @given(st.lists(pairs, max_size=4), st.integers(0, 1000))
    def test_delete(self, previous: list[KeyValue], more: int) -> None:
        """A delete response has the count and the previous pairs."""
        deleted = len(previous) + more
        expected = DeleteRangeResponse(deleted=deleted, prev_kvs=previous).SerializeToString()
        encoded = [pair.SerializeToString() for pair in previous]
        self.assertEqual(deleted_count(deleted) + repeated(DELETED_PAIRS, encoded), expected)

    @settings(max_examples=50)
    @given(revision.filter(bool), st.none() | pairs)
    def test_put_in_txn(self, revision: int, previous: KeyValue | None) -> None:
        """A transaction's response to a put has the revision, and the previous pair if there was one."""
        answer = PutResponse(header=ResponseHeader(revision=revision), prev_kv=previous)
        expected = TxnResponse(responses=[ResponseOp(response_put=answer)]).SerializeToString()
        self.assertEqual(txn_response_head(b"\x12", answer.ByteSize()) + answer.SerializeToString(), expected)
        if previous is None:
            self.assertEqual(txn_put(revision), expected)
