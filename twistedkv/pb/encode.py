"""Hand-written encoders for the parts of responses that nearly every request needs.

All other messages use the generated modules. ``tests/unit/pb/test_fields.py`` fails if one of these encoders lacks a
field that its message has. A field that is rarely set needs no code here: append ``RangeResponse(field=…)``, encoded by
protobuf, to the response. Parsers merge the two.

Source of the format: protobuf's encoding guide (base-128 varints, ``field << 3 | wire type`` tags).
"""

from functools import lru_cache

RANGE_PAIRS = PREVIOUS_PAIR = b"\x12"  # The tag of RangeResponse.kvs and PutResponse.prev_kv.
DELETED_PAIRS = b"\x1a"  # The tag of DeleteRangeResponse.prev_kvs.
SUCCEEDED = b"\x10\x01"  # The field TxnResponse.succeeded, with the value true.

_U64 = (1 << 64) - 1
_SHORT_BYTES = 1024  # Length prefixes below this are precomputed, which covers most key-value pairs.


def varint(number: int) -> bytes:
    """Encode ``number`` as a varint. Negative numbers become 64-bit two's complement, ten bytes long."""
    if 0 <= number < _SHORT_BYTES:
        return _SHORT[number]
    if 0 < number < _SHORT_BYTES << 7:  # This covers the lengths of most other values.
        return _LOW[number & 0x7F] + _SHORT[number >> 7]
    if number < 0:
        number &= _U64
    return _LOW[number & 0x7F] + _LOW[number >> 7 & 0x7F] + varint(number >> 14)


def varint_of_id(number: int) -> bytes:
    """Like :func:`varint`, but caches all except the last seven bits. For consecutive unsigned numbers."""
    return _LOW[number & 0x7F] + _high(number >> 7) if number > 0x7F else varint(number)


_high = lru_cache(maxsize=64)(varint)
_LOW = tuple(bytes((number | 0x80,)) for number in range(0x80))
_SHORT = tuple(bytes((n & 0x7F | 0x80, n >> 7) if n > 0x7F else (n,)) for n in range(_SHORT_BYTES))
# Both tables are indexed by the length of the encoded revision.
_REVISION_STARTS = tuple(bytes((0x0A, size + 1, 0x18)) for size in range(11))
_PUT_STARTS = tuple(bytes((0x1A, size + 5, 0x12, size + 3, 0x0A, size + 1, 0x18)) for size in range(11))
_PAIR_HEADS = {field: tuple(field + length for length in _SHORT) for field in (RANGE_PAIRS, DELETED_PAIRS)}


def prefixed(tag: bytes, body: bytes) -> bytes:
    """Encode a length-delimited field: ``tag``, the length of ``body``, ``body``."""
    return tag + varint(len(body)) + body


def key_value(key: bytes, create_revision: int, mod_revision: int, version: int, value: bytes, lease: int) -> bytes:
    """Encode ``mvccpb.KeyValue`` for a live key. This copies the value once, and protobuf three times."""
    modified = varint_of_id(mod_revision)
    created = modified if create_revision == mod_revision else varint(create_revision)
    parts = [b"\n", varint(len(key)), key, b"\x10", created, b"\x18", modified, b"\x20", varint(version)]
    if value:
        parts += (b"\x2a", varint(len(value)), value)
    if lease:
        parts += (b"\x30", varint(lease))
    return b"".join(parts)


class HeaderEncoder:
    """Encodes ``etcdserverpb.ResponseHeader`` as field 1 of a response, which is its number in nearly all responses.

    Args:
        cluster_id: the ID of the cluster.
        member_id: the ID of the answering member.
    """

    def __init__(self, cluster_id: int, member_id: int) -> None:
        ids = ((b"\x08", cluster_id), (b"\x10", member_id))
        self._ids = b"".join(tag + varint(number) for tag, number in ids if number)
        self._last = (-1, -1)  # The revision and the term in the last header.
        self._encoded = b""  # That header.
        self._rest = (-1, -1)  # A revision without its last seven bits, and a term.
        # The header for _rest, before and after the byte with the revision's last seven bits.
        self._before = self._after = b""

    def field(self, revision: int, term: int) -> bytes:
        """Encode the whole field: tag 0x0a, length, header. Zeros are omitted, as in proto3."""
        last = (revision, term)
        if last == self._last:
            return self._encoded
        self._last = last
        if revision < 0x80:
            body = self._ids + (b"\x18" + varint(revision) if revision else b"") + _term(term)
            self._encoded = prefixed(b"\n", body)
        else:
            rest = (revision >> 7, term)
            if rest != self._rest:
                self._rest = rest
                self._after = _high(revision >> 7) + _term(term)
                before = self._ids + b"\x18"
                self._before = b"\n" + varint(len(before) + 1 + len(self._after)) + before
            self._encoded = self._before + _LOW[revision & 0x7F] + self._after
        return self._encoded


def _term(term: int) -> bytes:
    return b"\x20" + varint(term) if term else b""


def revision_header(revision: int) -> bytes:
    """Encode the response header within a transaction's responses, which only has the revision, as field 1."""
    if not revision:
        return b"\n\x00"
    number = varint_of_id(revision)
    return _REVISION_STARTS[len(number)] + number


def repeated(field: bytes, pairs: list[bytes]) -> bytes:
    """Encode key-value pairs as the repeated field :data:`RANGE_PAIRS` or :data:`DELETED_PAIRS`."""
    heads = _PAIR_HEADS[field]
    parts: list[bytes] = []
    for pair in pairs:
        size = len(pair)
        parts += (heads[size] if size < _SHORT_BYTES else field + varint(size), pair)
    return b"".join(parts)


def range_end(count: int, more: bool) -> bytes:
    """Encode what follows the pairs in ``etcdserverpb.RangeResponse``: fields 3 and 4. Omits ``count`` if it is 0."""
    return (b"\x18\x01" if more else b"") + (b"\x20" + varint(count) if count else b"")


def one_pair_body(pair: bytes) -> bytes:
    """Encode ``etcdserverpb.RangeResponse`` for a single key, without its header."""
    return b"".join((RANGE_PAIRS, varint(len(pair)), pair, b"\x20\x01"))


def deleted_count(deleted: int) -> bytes:
    """Encode what comes between header and pairs in ``etcdserverpb.DeleteRangeResponse``: field 2."""
    return b"\x10" + varint(deleted) if deleted else b""


def txn_put(revision: int) -> bytes:
    """Encode the response to a put without ``prev_kv``, as field 3 of ``etcdserverpb.TxnResponse``."""
    number = varint_of_id(revision)
    return _PUT_STARTS[len(number)] + number


def txn_response_head(tag: bytes, size: int) -> bytes:
    """Encode what precedes a response of ``size`` bytes in a transaction, for responses other than :func:`txn_put`.

    ``tag`` is the tag of the response's field in ``ResponseOp``.
    """
    inner = tag + varint(size)
    return b"\x1a" + varint(len(inner) + size) + inner
