"""HPACK, the header compression of HTTP/2. RFC 7541.

The decoder maintains the dynamic table, as the peer's encoder requires. The encoder uses only static indices and plain
literals. So equal headers have the same encoding on every connection, and can be encoded once.

The ``hpack`` library is not used because it takes almost six times as long to decode a typical Go client's headers.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from twistedkv.protocols.http2.frames import DEFAULT_TABLE_BYTES, ErrorCode, ProtocolError
from twistedkv.protocols.http2.huffman import decode_huffman

Field = tuple[bytes, bytes]  # The name and the value.
Fields = tuple[Field, ...]

NO_TABLE: Final = b"\x20"  # A table size update to 0, which is required if the peer reduces its table (RFC 7541 §4.2).

_FIELD_OVERHEAD_BYTES: Final = 32  # RFC 7541 §4.1
_MAX_INTEGER_SHIFT: Final = 21  # This allows four continuation bytes. We never need integers above 2^28.

_NAMES_WITH_VALUES: Final = (
    ":authority= :method=GET :method=POST :path=/ :path=/index.html :scheme=http :scheme=https :status=200 :status=204"
    " :status=206 :status=304 :status=400 :status=404 :status=500 accept-charset= accept-encoding=gzip,_deflate"
    " accept-language= accept-ranges= accept= access-control-allow-origin= age= allow= authorization= cache-control="
    " content-disposition= content-encoding= content-language= content-length= content-location= content-range="
    " content-type= cookie= date= etag= expect= expires= from= host= if-match= if-modified-since= if-none-match="
    " if-range= if-unmodified-since= last-modified= link= location= max-forwards= proxy-authenticate="
    " proxy-authorization= range= referer= refresh= retry-after= server= set-cookie= strict-transport-security="
    " transfer-encoding= user-agent= vary= via= www-authenticate="
)


def _static_fields() -> list[Field]:
    """The static table of RFC 7541 Appendix A. Entry i of the table is element i - 1 of the list."""
    pairs = (text.partition("=") for text in _NAMES_WITH_VALUES.split())
    return [(name.encode(), value.replace("_", " ").encode()) for name, _, value in pairs]


def _size(field: Field) -> int:
    return len(field[0]) + len(field[1]) + _FIELD_OVERHEAD_BYTES


_STATIC_FIELDS: Final = _static_fields()
# Each entry with its size, which counts towards the header list limit. Index 0 is not used.
_STATIC: Final = (((b"", b""), 0), *((field, _size(field)) for field in _STATIC_FIELDS))
_FIRST_DYNAMIC: Final = len(_STATIC)
_INDEX_OF_FIELD: Final = {field: index for index, field in enumerate(_STATIC_FIELDS, 1)}
_INDEX_OF_NAME: Final = {field[0]: index for index, field in reversed(list(enumerate(_STATIC_FIELDS, 1)))}
# These fields are sent as never-indexed literals. RFC 7541 §7.1.3.
_SECRET: Final = frozenset({b"authorization", b"token"})


def _broken(text: str) -> ProtocolError:
    return ProtocolError(ErrorCode.COMPRESSION_ERROR, text)


def _integer(block: bytes, at: int, prefix: int) -> tuple[int, int]:
    """Decode an integer whose prefix bits are all set; returns it and the position after it. RFC 7541 §5.1."""
    value, shift = prefix, 0
    while True:
        byte = block[at]
        at += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
        shift += 7
        if shift > _MAX_INTEGER_SHIFT:
            raise _broken("integer out of range")


def _string(block: bytes, at: int) -> tuple[bytes, int]:
    """Decode the string at ``at``; returns it and the position after it. RFC 7541 §5.2."""
    length = block[at]
    coded = length & 0x80
    length &= 0x7F
    at += 1
    if length == 0x7F:
        length, at = _integer(block, at, 0x7F)
    end = at + length
    text = block[at:end]
    if len(text) != length:
        raise _broken("string longer than its block")
    return (decode_huffman(text) if coded else text), end


class HeaderDecoder:
    """The HPACK decoder of one connection.

    Args:
        max_list_bytes: limit for the decoded size of a header block, by RFC 9113 §6.5.2.
    """

    def __init__(self, max_list_bytes: int) -> None:
        self.changes = 0  # The number of changes to the dynamic table. Each one invalidates cached results.
        self._max_list_bytes = max_list_bytes
        self._limit_bytes = DEFAULT_TABLE_BYTES  # The peer's encoder chooses this size, which is at most the default.
        self._table: deque[tuple[Field, int]] = deque()  # The newest entry is first, so index 62 is element 0.
        self._table_bytes = 0

    def decode(self, block: bytes) -> Fields:
        """Decode a complete header block.

        Raises:
            ProtocolError: the block is malformed, or its fields exceed ``max_list_bytes``. The dynamic table is invalid
                afterwards, so the connection must be closed.
        """
        fields: list[Field] = []
        room = self._max_list_bytes
        table = self._table
        at, end, resizes = 0, len(block), 0
        try:
            while at < end:
                byte = block[at]
                at += 1
                if byte & 0x80:  # §6.1: an indexed field
                    index = byte & 0x7F
                    if index == 0x7F:
                        index, at = _integer(block, at, 0x7F)
                    elif not index:
                        raise _broken("index 0")
                    field, size = _STATIC[index] if index < _FIRST_DYNAMIC else table[index - _FIRST_DYNAMIC]
                elif byte & 0x60 == 0x20:  # §6.3: a table size update
                    size, at = (byte & 0x1F, at) if byte & 0x1F < 0x1F else _integer(block, at, 0x1F)
                    resizes += 1
                    if fields or resizes > 2:  # §4.2: only at the start of a block, and at most two
                        raise _broken("misplaced table size update")
                    self._resize(size)
                    continue
                else:  # §6.2: a literal
                    mask = 0x3F if byte & 0x40 else 0x0F
                    index = byte & mask
                    if index == mask:
                        index, at = _integer(block, at, mask)
                    if index:
                        name = (_STATIC[index] if index < _FIRST_DYNAMIC else table[index - _FIRST_DYNAMIC])[0][0]
                    else:
                        name, at = _string(block, at)
                    value, at = _string(block, at)
                    field = (name, value)
                    size = len(name) + len(value) + _FIELD_OVERHEAD_BYTES
                    if byte & 0x40:
                        self._insert(field, size)
                room -= size
                if room < 0:
                    raise ProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "header list too large")
                fields.append(field)
        except IndexError:
            raise _broken("block cut short, or index beyond the table") from None
        return tuple(fields)

    def _insert(self, field: Field, size: int) -> None:
        """Insert a field into the dynamic table. A field larger than the table only empties it (RFC 7541 §4.4)."""
        self.changes += 1
        self._table_bytes += size
        self._table.appendleft((field, size))
        self._evict()

    def _resize(self, size: int) -> None:
        if size > DEFAULT_TABLE_BYTES:
            raise _broken("table size above the one announced")
        self.changes += 1
        self._limit_bytes = size
        self._evict()

    def _evict(self) -> None:
        while self._table_bytes > self._limit_bytes:
            self._table_bytes -= self._table.pop()[1]


def _encoded_integer(value: int, prefix: int, first: int) -> bytes:
    """Encode an integer (RFC 7541 §5.1); ``first`` has the bits above the prefix."""
    if value < prefix:
        return bytes((first | value,))
    out = bytearray((first | prefix,))
    value -= prefix
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def encode_block(fields: Iterable[Field]) -> bytes:
    """Encode a header block. The result depends only on ``fields``."""
    out = bytearray()
    for field in fields:
        index = _INDEX_OF_FIELD.get(field)
        if index is not None:
            out += _encoded_integer(index, 0x7F, 0x80)
            continue
        name, value = field
        index = _INDEX_OF_NAME.get(name, 0)
        out += _encoded_integer(index, 0x0F, 0x10 if name in _SECRET else 0x00)
        if not index:
            out += _encoded_integer(len(name), 0x7F, 0x00) + name
        out += _encoded_integer(len(value), 0x7F, 0x00) + value
    return bytes(out)
