"""The watches of one client stream: creating, cancelling, watch ids and progress notices.

Source: etcd ``server/etcdserver/api/v3rpc/watch.go``.
"""

from bisect import bisect_left, insort
from collections.abc import Callable
from dataclasses import dataclass
from time import monotonic

from twisted.internet.interfaces import IDelayedCall

from twistedkv.errors import CompactedError
from twistedkv.pb.rpc_pb2 import WatchCreateRequest, WatchResponse
from twistedkv.protocols.limitlog import REFUSED
from twistedkv.protocols.rpc import Call
from twistedkv.scheduling.slices import Steps
from twistedkv.server.watch.feed import WatchFeed
from twistedkv.server.watch.hub import WatchHub
from twistedkv.server.watch.outbox import StreamOutbox
from twistedkv.state.watch.events import EncodedResponse, EventList, WatchOptions, id_field
from twistedkv.state.watch.groups import Watch
from twistedkv.storage.backend import FROM_KEY

_WATCH_BYTES = 1024  # The approximate memory of a watch without its keys.
_NO_ID = -1  # The id in responses that belong to no watch.
_CONTROL_ITEMS = 5  # Ending a watch or sending a notice counts as this many items of a slice.


class StreamWatch(Watch):
    """One watch created by a client. ``revision`` is the store's revision at its creation."""

    __slots__ = ("_id_field", "_outbox", "id", "notify_from", "quiet", "stream", "wants_progress")

    def __init__(
        self, stream: WatchStream, watch_id: int, options: WatchOptions, revision: int, request: WatchCreateRequest
    ) -> None:
        super().__init__(options, request.start_revision or revision + 1)
        self.stream = stream
        self._outbox = stream.outbox
        self.id = watch_id
        self._id_field = id_field(watch_id)
        # The lowest revision of a progress notice. A client would resume from a lower one, and get events that it did
        # not ask for (etcd issue 20221).
        self.notify_from = request.start_revision or revision
        self.wants_progress = request.progress_notify
        self.quiet = True  # Whether no event was sent since the last notice.

    def set_behind(self, behind: bool) -> None:
        self.behind = behind
        self.stream.count_behind(1 if behind else -1)

    def accepts(self, batch: int = -1) -> bool:
        return self._outbox.accepts(batch)

    def park(self) -> None:
        self.stream.parked[self] = None

    def deliver(self, batch: int, events: EventList, start: int, responses: list[EncodedResponse]) -> bool:
        if self._outbox.send_events(batch, self._id_field, responses):
            self.quiet = False
            return True
        return False

    def refuse(self, reason: str) -> None:
        self.stream.cancel(self.id, reason)

    def compacted(self, revision: int) -> None:
        self.stream.cancel_compacted(self, revision)


@dataclass(slots=True)
class _ProgressRequests:
    """Progress requests that are answered together."""

    revision: int  # The store's revision when the last of these requests came.
    count: int


class WatchStream:
    """The watches of one client stream. It counts in ``hub.streams`` until it is closed.

    Args:
        denial: returns why the client may no longer read a range, or "".
        count: called with 1 for each watch that is created, and with -1 for each that ends.
    """

    def __init__(
        self,
        hub: WatchHub,
        call: Call,
        denial: Callable[[bytes, bytes], str] = lambda *_: "",
        count: Callable[[int], None] = lambda _: None,
    ) -> None:
        self._count = count
        self.hub = hub
        self._feed = hub.shared  # The feed that has all open watches of this stream.
        self._client = call.client
        self._peer = call.peer
        self._denial = denial
        self._notify_from = 0  # An earlier feed may have sent events up to this revision, so no notice may be lower.
        self.outbox = StreamOutbox(call, hub.delivery, self._has_room)
        self.parked: dict[StreamWatch, None] = {}  # The watches that are behind and wait for room in the outbox.
        # The watches by id. A watch cancelled by a compaction keeps its id, as in etcd.
        self._watches: dict[int, StreamWatch] = {}
        self._open = 0  # The number of watches that were not cancelled by a compaction.
        self._behind = 0  # The number of watches that are behind.
        # The sorted notify_from values of at least those watches that have not reached theirs.
        self._future: list[int] = []
        self._next_id = 0
        # The unanswered requests. There are at most two groups, so that later requests do not delay the first.
        self._progress: list[_ProgressRequests] = []
        self._timer: IDelayedCall | None = None  # The timer is set while a watch wants periodic notices.
        self._closed = False
        hub.streams += 1

    def create(self, request: WatchCreateRequest, denial: str = "") -> None:
        """Create a watch and send the response. ``denial`` is the reason why the client may not watch this range."""
        key = request.key or b"\0"
        range_end = request.range_end
        hub = self.hub
        if self._closed:
            return  # After the close, nobody would remove the watch.
        revision = hub.revision
        watch_id = request.watch_id
        refusal = ""
        if request.start_revision < 0:
            refusal = CompactedError.text
        elif denial:
            refusal = denial
        elif range_end not in (b"", FROM_KEY) and range_end <= key:
            refusal = "mvcc: watcher range is empty"
        elif watch_id and watch_id in self._watches:
            refusal = "mvcc: duplicate watch ID provided on the WatchStream"
        elif not hub.has_room(_size_of(key, range_end)):
            refusal = "twistedkv: this member has too many watches for its memory"
            self._peer.report("watches", REFUSED, refusal)
        if refusal:
            self._send(WatchResponse(watch_id=_NO_ID, created=True, canceled=True, cancel_reason=refusal), revision)
            return
        if watch_id == 0:
            while self._next_id in self._watches:
                self._next_id += 1
            watch_id = self._next_id
            self._next_id += 1
        puts, deletes = (
            kind not in request.filters for kind in (WatchCreateRequest.NOPUT, WatchCreateRequest.NODELETE)
        )
        options = WatchOptions(key, range_end, puts, deletes, request.prev_kv, request.fragment)
        watch = StreamWatch(self, watch_id, options, revision, request)
        self._watches[watch_id] = watch
        hub.watch_bytes += _size_of(key, range_end)
        self._send(WatchResponse(watch_id=watch_id, created=True), revision)
        hub.watchers += 1
        self._open += 1
        self._count(1)
        self._feed = hub.join(self._client, self)
        self._feed.add(watch)
        if watch.notify_from > self._feed.synced_revision:
            insort(self._future, watch.notify_from)
        if request.progress_notify and self._timer is None:
            self._timer = hub.after_progress_interval(self._on_timer)

    def cancel(self, watch_id: int, reason: str = "") -> None:
        """Cancel a watch and confirm it. An unknown id gets no response, as in etcd."""
        watch = self._watches.get(watch_id)
        if watch is not None:
            self._end(watch, reason)
            self._feed.dispatch()  # The watch may have delayed a progress notice.

    def check_permissions(self) -> Steps[None]:
        """End the watches whose range the client may no longer read."""
        denial = self._denial
        for watch in list(self._watches.values()):
            if not (watch.closed or self._closed) and (reason := denial(watch.options.key, watch.options.range_end)):
                self._end(watch, reason)
            if self.hub.delivery.budget.spend(_CONTROL_ITEMS):
                yield

    def progress(self) -> None:
        """Answer a progress request when all watches are synced. Without watches there is no response, as in etcd."""
        if self._open:
            earlier = self._progress.pop().count if len(self._progress) == 2 else 0
            self._progress.append(_ProgressRequests(self.hub.revision, earlier + 1))
            self._feed.request_progress(self._answer_progress)
            self._feed.dispatch()

    def unpark(self) -> None:
        """Continue sending, because the call is writable again."""
        self.outbox.resume()

    def close(self) -> None:
        """Close the stream and remove all its watches."""
        if self._closed:
            return
        self._closed = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self.outbox.close()
        self._progress.clear()
        self._feed.cancel_progress(self._answer_progress)
        self.hub.streams -= 1
        if len(self._watches) == 1:  # The usual case needs no slices.
            self._forget(self._watches.popitem()[1])
        elif self._watches:
            self.hub.delivery.start(self._remove_all(), self._client)

    def move_to(self, feed: WatchFeed) -> None:
        """See :class:`~twistedkv.server.watch.feed.Subscriber`."""
        previous, self._feed = self._feed, feed
        self._notify_from = max(self._notify_from, previous.synced_revision)
        self.parked.clear()  # The next feed parks them again, unless they are synced there.
        for watch in self._watches.values():
            if not watch.closed:
                previous.hand_over(watch, feed)
        previous.cancel_progress(self._answer_progress)
        if self._progress:
            feed.request_progress(self._answer_progress)

    def count_behind(self, change: int) -> None:
        """Add ``change``, which is 1 or -1, to the number of watches that are behind."""
        self._behind += change
        if self._progress and not self._behind:
            self._feed.request_progress(self._answer_progress)

    def cancel_compacted(self, watch: StreamWatch, compact_revision: int) -> None:
        """Cancel a watch whose next revision was compacted."""
        self._remove(watch)
        response = WatchResponse(watch_id=watch.id, canceled=True, compact_revision=compact_revision)
        self._send(response, 0)  # As in etcd, the header has no revision.

    def _has_room(self) -> None:
        if self.parked:
            parked, self.parked = self.parked, {}
            self._feed.unpark(parked)

    def _end(self, watch: StreamWatch, reason: str = "") -> None:
        del self._watches[watch.id]
        self._forget(watch)
        self._send(WatchResponse(watch_id=watch.id, canceled=True, cancel_reason=reason), self.hub.revision)

    def _remove_all(self) -> Steps[None]:
        self._future.clear()
        while self._watches:
            self._forget(self._watches.popitem()[1])
            if self.hub.delivery.budget.spend(_CONTROL_ITEMS):
                yield

    def _forget(self, watch: StreamWatch) -> None:
        """Remove a watch that has left ``_watches``.

        The memory of a watch that a compaction has cancelled counts until then.
        """
        self.hub.watch_bytes -= _size_of(watch.options.key, watch.options.range_end)
        self._remove(watch)

    def _remove(self, watch: StreamWatch) -> None:
        if watch.closed:
            return
        self.hub.watchers -= 1
        self._open -= 1
        self._count(-1)
        self.parked.pop(watch, None)
        place = bisect_left(self._future, watch.notify_from)
        if self._future[place : place + 1] == [watch.notify_from]:
            del self._future[place]
        if not self._open:
            self._progress.clear()
        elif self._progress:
            self._feed.request_progress(self._answer_progress)
        watch.closed = True
        self.hub.leave(self._client, self)
        self._feed.remove(watch)

    def _send(self, response: WatchResponse, revision: int) -> None:
        """Send a response to a created or canceled watch."""
        began_s, delivery = monotonic(), self.hub.delivery
        self.outbox.send(delivery.encoder.without_events(response, revision, delivery.term()))
        delivery.metrics.control.observe(monotonic() - began_s)

    def _send_progress(self, watch_id: int) -> None:
        """Send a notice; only between two batches."""
        began_s, delivery, notice = monotonic(), self.hub.delivery, WatchResponse(watch_id=watch_id)
        self.outbox.send(delivery.encoder.without_events(notice, self._feed.synced_revision, delivery.term()))
        delivery.metrics.progress.observe(monotonic() - began_s)

    def _answer_progress(self, feed: WatchFeed) -> Steps[bool]:
        """Answer progress requests while a notice with the feed's revision is correct for every watch."""
        for _ in range(sum(asked.count for asked in self._progress)):  # Later requests must not keep the feed here.
            if not self._progress or self._behind or feed is not self._feed:
                break
            requests = self._progress[0]
            if max([requests.revision, self._notify_from, *self._future[-1:]]) > feed.synced_revision:
                return True
            requests.count -= 1
            if not requests.count:
                del self._progress[0]
            self._send_progress(_NO_ID)
            if self.hub.delivery.budget.spend(_CONTROL_ITEMS):
                yield
        return False

    def _on_timer(self) -> None:
        self._feed.between_batches(self._notify_quiet(self._feed))

    def _notify_quiet(self, feed: WatchFeed) -> Steps[None]:
        """Send a periodic notice for each watch that asked for it and had no event since the last one."""
        hub = self.hub
        self._timer = None
        for watch in list(self._watches.values()):
            if watch.wants_progress and not (watch.closed or self._closed):
                # A stream that has moved may be in the middle of a batch of its new feed. It gets the next notice.
                is_true = feed is self._feed and max(watch.notify_from, self._notify_from) <= feed.synced_revision
                if watch.quiet and not watch.behind and is_true and watch.accepts():
                    self._send_progress(watch.id)
                watch.quiet = True
                if self._timer is None:
                    self._timer = hub.after_progress_interval(self._on_timer)
            if hub.delivery.budget.spend(_CONTROL_ITEMS if watch.wants_progress else 1):
                yield


def _size_of(key: bytes, range_end: bytes) -> int:
    return _WATCH_BYTES + len(key) + len(range_end)
