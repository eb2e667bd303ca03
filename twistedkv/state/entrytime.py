"""The time in a log entry: the second in which a member proposed it. No result of an entry depends on it.

It is the field ``second`` of ``InternalRaftRequest``, which etcd and release 1.5.0 skip. It is always the last field,
so it can be read without decoding the entry. Without it, an entry that changes keys ends with its header, whose numbers
and UTF-8 text cannot contain the field's tag at that position.
"""

from typing import Final

from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.state.v2.requests import is_v2_entry

MAX_SECOND: Final = (1 << 32) - 1
_NUMBER_BYTES: Final = 4
_TAG: Final = InternalRaftRequest(second=1).SerializeToString()[:-_NUMBER_BYTES]


def time_field(second: int) -> bytes:
    """The end of the entries that are proposed in this second since 1970; empty for 0, which means unknown."""
    return InternalRaftRequest(second=second).SerializeToString()


def second_in(data: bytes) -> int:
    """The time in the data of an entry; 0 if it has none."""
    has_time = data.endswith(_TAG, 0, -_NUMBER_BYTES) and not is_v2_entry(data)
    return int.from_bytes(data[-_NUMBER_BYTES:], "little") if has_time else 0
