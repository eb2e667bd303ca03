"""Decodes the Huffman code of HPACK. RFC 7541 §5.2, Appendix B.

The code is canonical, so it is determined by the code lengths. Decoding walks the code tree one byte at a time: each
inner node has a table that gives, for every byte, the decoded symbols and the next node. These tables are created on
first use. We never encode, because plain text is faster for both sides.
"""

from typing import Final

from twistedkv.protocols.http2.frames import ErrorCode, ProtocolError

# Code length of symbols 0..255 and EOS (256), one letter each: "a" is 5 bits, "z" is 30. Source: RFC 7541 Appendix B.
_LENGTHS: Final = (
    "isxxxxxxxtzxxzxxxxxxxxzxxxxxxxxxbffhibdgffdgdbbbaaabbbbbbbcdkbhfibccccccccccccccccccccccdcdioijb"
    "kabababbbaccbbbabcbaabccccckgjixprpprrrsrssssststtrstssssqrsrsstrqprrssqsrrtqrssqqrqsrssprrrsrrs"
    "vvporsruvvvwwvtuoqvwwvwtqqvvxwwwptpqrqqsrruuttvsvwvvwwwwwxwwwwwvz"
)
_EOS: Final = 256
_LEAF: Final = 1 << 16  # A child at or above this value is a leaf, whose symbol is child - _LEAF.

_Step = tuple[int, bytes] | None  # The next node and the decoded symbols, or None if the byte contains EOS.


def _tree() -> list[list[int]]:
    """The code tree as a list of nodes with two children each; the root is the first."""
    lengths = [ord(letter) - ord("a") + 5 for letter in _LENGTHS]
    nodes = [[0, 0]]
    code, length = 0, 0
    for symbol in sorted(range(_EOS + 1), key=lambda symbol: (lengths[symbol], symbol)):
        code <<= lengths[symbol] - length
        length = lengths[symbol]
        at = 0
        for shift in range(length - 1, 0, -1):
            bit = code >> shift & 1
            if not nodes[at][bit]:
                nodes[at][bit] = len(nodes)
                nodes.append([0, 0])
            at = nodes[at][bit]
        nodes[at][code & 1] = _LEAF + symbol
        code += 1
    return nodes


_NODES: Final = _tree()


def _padding_nodes() -> frozenset[int]:
    """The nodes where a string may end: the root, or after up to 7 one bits of padding. RFC 7541 §5.2."""
    at, found = 0, {0}
    for _ in range(7):
        at = _NODES[at][1]
        found.add(at)
    return frozenset(found)


_ENDS: Final = _padding_nodes()


class _Rows(dict[int, tuple[_Step, ...]]):
    """For each node, the steps of all 256 bytes; computed on first use."""

    def __missing__(self, node: int) -> tuple[_Step, ...]:
        row = self[node] = tuple(_step(node, byte) for byte in range(256))
        return row


def _step(node: int, byte: int) -> _Step:
    symbols = bytearray()
    for shift in range(7, -1, -1):
        node = _NODES[node][byte >> shift & 1]
        if node >= _LEAF:
            if node - _LEAF == _EOS:
                return None
            symbols.append(node - _LEAF)
            node = 0
    return node, bytes(symbols)


_ROWS: Final = _Rows()


def decode_huffman(coded: bytes) -> bytes:
    """Decode a string. The result is at most 8/5 as long as ``coded``.

    Raises:
        ProtocolError: ``coded`` contains EOS or is not padded correctly (RFC 7541 §5.2).
    """
    at = 0
    parts = []
    for byte in coded:
        step = _ROWS[at][byte]
        if step is None:
            raise ProtocolError(ErrorCode.COMPRESSION_ERROR, "EOS inside a Huffman string")
        at, symbols = step
        parts.append(symbols)
    if at not in _ENDS:
        raise ProtocolError(ErrorCode.COMPRESSION_ERROR, "Huffman padding is not the start of EOS")
    return b"".join(parts)
