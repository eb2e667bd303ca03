"""Encodes watch responses, each only once no matter how many watches receive it.

Source: etcd ``api/etcdserverpb/rpc.proto`` (WatchResponse), ``server/etcdserver/api/v3rpc/watch.go`` (fragments).
"""

from typing import NamedTuple

from twistedkv.pb.encode import HeaderEncoder, varint
from twistedkv.pb.rpc_pb2 import WatchResponse
from twistedkv.scheduling.slices import Steps
from twistedkv.state.watch.budget import SliceBudget
from twistedkv.storage.mvcc.store import KeyChange

# When a response has this many bytes of events, the next revision starts a new one. etcd has no such limit, but gRPC
# clients refuse messages over 4 MiB by default and end the stream.
RESPONSE_BYTES = 1 << 20
RESPONSE_REVISIONS = 1_000  # etcd mvcc/watcher_group.go, watchBatchMaxRevs
SHARED_BYTES = 64 << 10  # Events and responses of this size are passed on by reference; smaller ones are copied.

_WATCH_ID, _FRAGMENT, _EVENTS = b"\x10", b"\x38\x01", b"\x5a"  # The encoded fields of WatchResponse.
# The encoded fields of mvccpb.Event: its type with the tag of kv, and the tag of prev_kv.
_PUT, _DELETION, _PREVIOUS = b"\x12", b"\x08\x01\x12", b"\x1a"
_SHORT_BYTES = 1024  # For pairs shorter than this, the bytes that precede the pair in an event are precomputed.
_KEPT_MESSAGES = 128
_ID_AND_FRAGMENT_BYTES = 13  # The maximum size of the fields watch_id and fragment together.


class WatchOptions(NamedTuple):
    """Which events a watch gets, and in what form."""

    key: bytes
    range_end: bytes
    puts: bool = True
    deletes: bool = True
    prev_kv: bool = False
    fragment: bool = False
    encoded: bool = True  # This is False for the member's own watches, which need no encoded responses.


class EventList:
    """Changes in order, with the revision of each. Two lists need a tenth of the memory of an object for each event."""

    __slots__ = ("changes", "lacks_previous", "revisions")

    def __init__(self, revisions: list[int], changes: list[KeyChange]) -> None:
        self.revisions = revisions
        self.changes = changes
        # Whether previous pairs are wanted, and some of them must first be read from the database.
        self.lacks_previous = False

    def release(self, budget: SliceBudget) -> Steps[None]:
        """Free the changes in slices."""
        yield from budget.empty(self.changes)
        yield from budget.empty(self.revisions)


class EncodedResponse:
    """One message with events, shared by watches. It consists of ``header``, a watch's :func:`id_field`, and ``parts``.

    Attributes:
        size: the total size of the parts. If it is below :data:`SHARED_BYTES`, there is only one part.
        start: the position of the first event in its :class:`EventList`; -1 if the message continues a fragment.
        messages: a small cache of the results of :meth:`join`, by id field. Most watches have one of the lowest ids.
    """

    __slots__ = ("header", "messages", "parts", "size", "start")

    def __init__(self, header: bytes, parts: list[bytes], size: int, start: int) -> None:
        self.header = header
        self.parts = parts
        self.size = size
        self.start = start
        self.messages: dict[bytes, bytes] = {}

    def join(self, id_field: bytes) -> bytes:
        """Build the message for one watch. The response must have only one part."""
        message = b"".join((self.header, id_field, self.parts[0]))
        if len(self.messages) < _KEPT_MESSAGES:
            self.messages[id_field] = message
        return message


def id_field(watch_id: int) -> bytes:
    """The encoded ``watch_id`` field of a response."""
    return _WATCH_ID + varint(watch_id) if watch_id else b""


class ResponseEncoder:
    """Encodes watch responses. For watches that want fragments, messages are split at ``fragment_bytes``."""

    def __init__(self, header: HeaderEncoder, fragment_bytes: int) -> None:
        self.header = header.field
        self._fragment_bytes = fragment_bytes

    def with_events(
        self,
        events: EventList,
        positions: range,
        options: WatchOptions,
        header: bytes,
        compacted: int,
        budget: SliceBudget,
    ) -> Steps[list[EncodedResponse]]:
        """Build the responses for the events at ``positions``, at least one. Only fragments divide a revision.

        As in etcd, fragments stay below the limit where possible, and all but the last one are marked.

        Args:
            compacted: events up to this revision are sent without their previous pair, as in etcd.

        Raises:
            ValueError: a previous pair is wanted, and is not in memory.
        """
        revisions, changes, prev_kv, fragment = events.revisions, events.changes, options.prev_kv, options.fragment
        responses: list[EncodedResponse] = []
        parts: list[bytes] = []
        pieces: list[bytes] = []  # These pieces are joined to form the next part.
        start, size, joined_size = positions.start, 0, 0
        current, revision_count = revisions[start], 1
        for position in positions:
            revision = revisions[position]
            _, pair, previous, deleted = changes[position]
            length = len(pair)
            if prev_kv and previous is not None and revision > compacted:
                if type(previous) is not bytes:
                    raise ValueError("the previous pair is not in memory")
                before_previous = _PREVIOUS + varint(len(previous))
                previous_bytes = len(before_previous) + len(previous)
                opening = _opening(deleted, length, previous_bytes)
                event: tuple[bytes, ...] = (opening, pair, before_previous, previous)
                length += previous_bytes
            else:
                opening = _OPENINGS[deleted][length] if length < _SHORT_BYTES else _opening(deleted, length, 0)
                event = (opening, pair)
            length += len(opening)

            if revision != current:
                current = revision
                revision_count += 1
                if revision_count > RESPONSE_REVISIONS or (size >= RESPONSE_BYTES and not fragment):
                    responses.append(EncodedResponse(header, _joined(parts, pieces), size, start))
                    parts, start, size, joined_size, revision_count = [], position, 0, 0, 1
            if fragment and size and len(header) + _ID_AND_FRAGMENT_BYTES + size + length >= self._fragment_bytes:
                pieces.append(_FRAGMENT)
                responses.append(EncodedResponse(header, _joined(parts, pieces), size + len(_FRAGMENT), start))
                parts, start, size, joined_size = [], -1, 0, 0

            size += length
            if length >= SHARED_BYTES:
                _joined(parts, pieces).extend(event)
                joined_size, length = size, 0
            else:
                pieces += event
                if size - joined_size >= SHARED_BYTES:
                    _joined(parts, pieces)
                    joined_size = size
            if budget.spend(1, length):
                yield
        responses.append(EncodedResponse(header, _joined(parts, pieces), size, start))
        return responses

    def without_events(self, response: WatchResponse, revision: int, term: int) -> bytes:
        """Encode a response that concerns the watch itself."""
        return self.header(revision, term) + response.SerializeToString()


def _opening(deleted: bool, pair_bytes: int, previous_bytes: int) -> bytes:
    """An event up to its pair. ``previous_bytes`` is the size of the field that follows the pair."""
    before_pair = (_DELETION if deleted else _PUT) + varint(pair_bytes)
    return _EVENTS + varint(len(before_pair) + pair_bytes + previous_bytes) + before_pair


_OPENINGS = {deleted: [_opening(deleted, size, 0) for size in range(_SHORT_BYTES)] for deleted in (False, True)}


def _joined(parts: list[bytes], pieces: list[bytes]) -> list[bytes]:
    """Move ``pieces`` to the end of ``parts``, as one part. Returns ``parts``."""
    if pieces:
        parts.append(b"".join(pieces))
        pieces.clear()
    return parts
