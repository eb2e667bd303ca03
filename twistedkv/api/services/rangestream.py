"""KV.RangeStream: a range in parts, which are read no faster than the client takes them.

All parts show the same revision. They are read from memory for the first half minute, and then from the
database. So neither a large range nor a slow client takes much memory.

Source: etcd 3.7 ``server/etcdserver/v3_server.go`` (rangeStream, adjustChunkLimit) and ``api/v3rpc/key.go``.
"""

from dataclasses import dataclass
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from twistedkv.api.services.reader import ReadRunner
from twistedkv.errors import Code, CompactedError, RPCError
from twistedkv.pb.encode import RANGE_PAIRS, range_end, varint
from twistedkv.pb.methods import RANGE_STREAM
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.scheduling.slices import SliceSize, Steps
from twistedkv.server.core.readmemory import HeldSizes
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.replies import ResponseHeaders, answer_when, until_writable
from twistedkv.state.apply import Applier
from twistedkv.state.operations import check_range
from twistedkv.storage.mvcc.chunks import IndexChunk, length, pieces, split
from twistedkv.storage.mvcc.ranges import BY_KEY, encoded
from twistedkv.storage.mvcc.sizes import bytes_to_freeze
from twistedkv.storage.mvcc.store import Store

VIEW_S = 30.0  # A stream keeps the values of its revision in memory for this long, even if they are replaced.
# The memory limit for the views of all streams, not counting the largest. Beyond it, older streams read from the
# database.
VIEWS_BYTES = 256 << 20
FIRST_LIMIT: Final = 10  # The number of keys in the first part.
# The maximum size of a part that is read from memory. Other clients wait while it is encoded. Also, malloc requests
# buffers of 128 KiB or more from the kernel each time, which can double the CPU time of a stream.
MAX_PART_BYTES: Final = 128 << 10
# A part is cut at this size, because the number of its keys was chosen by earlier values, which may be much smaller.
CUT_PART_BYTES = 3 << 20


@dataclass(eq=False)
class _Stream:
    """The progress of one RangeStream call."""

    call: Call
    request: RangeRequest  # The request for the next part.
    header: bytes
    limit: int  # The limit in the client's request.
    sent: int = 0  # The number of keys sent so far.
    total: int = 0  # The number of keys in the whole range.
    is_complete: bool = False


@dataclass(kw_only=True, eq=False)
class RangeStreamService:
    """The method RangeStream of the KV service.

    Args:
        part_bytes: the target size of parts that are read from the database. Parts that are read from memory should
            have at most :data:`MAX_PART_BYTES`.
    """

    applier: Applier
    headers: ResponseHeaders
    reactor: IReactorTime
    reader: ReadRunner
    reads: ReadIndexQueue
    view_sizes: HeldSizes[Call]
    part_bytes: int

    def __post_init__(self) -> None:
        # Views of the store, frozen at the revisions of their streams. The oldest is first.
        self._views: dict[Call, Store] = {}

    def methods(self) -> list[ServerMethod]:
        """The methods of this service, for the method table."""
        return [ServerMethod(RANGE_STREAM, self.range_stream)]

    def range_stream(self, call: Call) -> None:
        """KV.RangeStream. A linearizable read waits until the local state is up to date."""
        request = RangeRequest.FromString(call.message)
        check_range_stream(request)
        call.key_ranges = [request]
        outcome = Deferred.fromCoroutine(self._send(call, request))
        call.on_cancel = outcome.cancel
        answer_when(outcome, call, lambda _: call.finish())

    async def _send(self, call: Call, request: RangeRequest) -> None:
        """Send all parts. ``request`` is modified to ask for each part in turn."""
        if not request.serializable:
            await self.reads.until_readable()
        store = self.applier.store
        stream = _Stream(call, request, self.headers.now(), request.limit)
        # NONE also means key order, and lets a part be read without reading the other parts.
        request.sort_order = RangeRequest.NONE
        request.limit = min(stream.limit or FIRST_LIMIT, FIRST_LIMIT)  # A negative limit means a single part.
        if request.revision <= 0:
            request.revision = store.revision
        # Check first. Otherwise a client without permission could evict the views of others.
        self.reader.check(call, [request])
        if request.revision == store.revision:
            self._open_view(call, request)
        expiry = self.reactor.callLater(VIEW_S, self._close_view, call)
        counted = request if stream.limit < 0 else None  # Other parts are cut, so they always fit.
        try:
            while True:
                await self.reader.read(call, [request], partial(self._send_next, stream), counted)
                if stream.is_complete:
                    return
                await until_writable(call)
                await deferLater(self.reactor, 0)  # Serve other clients before the next part.
        finally:
            self._close_view(call)
            if expiry.active():
                expiry.cancel()

    def _open_view(self, call: Call, request: RangeRequest) -> None:
        """Freeze the range of a stream, and close the oldest views until there is room for it."""
        store = self.applier.store
        size_bytes = bytes_to_freeze(store.index, request)
        limit_bytes = self.reader.memory.account.allowance(VIEWS_BYTES, held_bytes=0)
        while not self.view_sizes.has_room(call, size_bytes, limit_bytes):
            self._close_view(next(iter(self._views)))
        self._views[call] = store.frozen([request])
        self.view_sizes.set(call, size_bytes)

    def _close_view(self, call: Call) -> None:
        self._views.pop(call, None)
        self.view_sizes.discard(call)

    def _next_limit(self, limit: int, size: int, in_memory: bool) -> int:
        """The number of keys for the next part, after one with ``limit`` keys and ``size`` bytes."""
        part_bytes = min(self.part_bytes, MAX_PART_BYTES if in_memory else CUT_PART_BYTES // 2)
        if size < part_bytes // 2:
            return limit * 2
        return max(limit // 2, 1) if size > part_bytes * 2 else limit

    def _send_next(self, stream: _Stream) -> Steps[None]:
        """Read one part, from the view if there still is one, and send it."""
        call, request, store = stream.call, stream.request, self.applier.store
        if request.revision < store.compacted:
            raise CompactedError
        selection = yield from self._views.get(call, store).range(request)
        fitting = _fitting_keys(selection.chunks, request.keys_only) if stream.limit >= 0 else 0
        if 0 < fitting < length(selection.chunks):
            selection = selection._replace(chunks=split(selection.chunks, fitting)[0], more=True)
            request.limit = fitting
        parts = yield from encoded(selection.chunks, RANGE_PAIRS, store.slice, request.keys_only)
        self.applier.executor.counts.ranges += 1
        stream.total = stream.total or selection.total
        stream.sent += length(selection.chunks)
        if not selection.more or stream.sent == stream.limit:
            stream.is_complete = True
            _send_part(call, [stream.header, *parts, range_end(stream.total, selection.more)])
            return
        size = _send_part(call, parts)
        request.key = selection.chunks[-1].keys[-1] + b"\0"
        request.limit = self._next_limit(request.limit, size, in_memory=call in self._views)
        if stream.limit:
            request.limit = min(request.limit, stream.limit - stream.sent)


def _fitting_keys(chunks: list[IndexChunk], keys_only: bool) -> int:
    """A number of first keys that fit in :data:`CUT_PART_BYTES`. The first key always fits."""
    count, room_bytes = 0, CUT_PART_BYTES
    for chunk in chunks:
        size_bytes = sum(map(len, chunk.keys)) if keys_only else chunk.size_bytes(0, len(chunk))
        if size_bytes > room_bytes:
            return count or len(next(pieces([chunk], SliceSize(len(chunk), room_bytes), with_values=not keys_only)))
        count, room_bytes = count + len(chunk), room_bytes - size_bytes
    return count


def _send_part(call: Call, response: list[bytes]) -> int:
    """Send an encoded ``RangeResponse`` as a message of the stream. Returns its size."""
    size = sum(map(len, response))
    call.send_parts([b"\n" + varint(size), *response])
    return size


def check_range_stream(request: RangeRequest) -> None:
    """Check a request for a stream, which can only be in the order of the keys.

    etcd accepts another sort target without an order, and then repeats some keys and leaves out others.
    """
    check_range(request)
    if request.sort_target != BY_KEY or request.sort_order not in (RangeRequest.NONE, RangeRequest.ASCEND):
        raise RPCError(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
    if (
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    ):
        raise RPCError(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")
