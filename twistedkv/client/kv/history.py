"""All revisions of a key that have not been compacted."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from datetime import datetime
from itertools import batched
from typing import Final

from twistedkv.client import methods
from twistedkv.client.kv.replay import replay
from twistedkv.client.kv.times import known_times
from twistedkv.client.kv.watcher import Watcher
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, CompactedError, KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.history_pb2 import AuthorsRequest, AuthorsResponse
from twistedkv.pb.kv_pb2 import Event

_MAX_AUTHORS: Final = 1000  # Servers refuse requests for more revisions.


@dataclass(frozen=True, slots=True)
class KeyRevision:
    """The change that one revision has made to a key."""

    event: Event
    time: datetime | None  # When the revision was created, in UTC; None if the server does not know.
    value_before: bytes  # The previous value; b"" if there was none, or if it is not known.
    author: str = ""
    message: str = ""

    @property
    def change(self) -> str:
        if self.event.type == Event.DELETE:
            return "deleted"
        return "created" if self.event.kv.version == 1 else "changed"


class KeyHistory:
    """Reads the revisions of a key, a page at a time.

    Attributes:
        compacted: older revisions than this one are lost; 0 if there were none. Known from the first page on.
    """

    def __init__(self, channel: Channel, key: bytes) -> None:
        self._channel = channel
        self._key = key
        self.compacted = 0
        self._last_value = b""

    async def pages(self) -> AsyncGenerator[Sequence[KeyRevision]]:
        """The revisions that are left, oldest first."""
        now = await self._get(0)
        last = now.kvs[0].mod_revision if now.kvs else now.header.revision
        try:
            base = await self._get(1)
        except CompactedError:
            self.compacted = await oldest_revision(self._channel, self._key)
            base = await self._get(self.compacted)
        if base.kvs:
            yield await self._described([Event(kv=pair) for pair in base.kvs])
        request = pb.WatchCreateRequest(key=self._key, start_revision=max(self.compacted, 1) + 1)
        async with aclosing(replay(self._channel, request, last, has_event_at_last=bool(now.kvs))) as pages:
            async for events in pages:
                yield await self._described(events)

    async def _get(self, revision: int) -> pb.RangeResponse:
        return await self._channel.unary(methods.RANGE, pb.RangeRequest(key=self._key, revision=revision))

    async def _described(self, events: Sequence[Event]) -> Sequence[KeyRevision]:
        revisions = [event.kv.mod_revision for event in events]
        times, origins = await known_times(self._channel, revisions), await self._origins(revisions)
        page = []
        for revision, event in zip(revisions, events, strict=True):
            author, message = origins.authors.get(revision, ""), origins.messages.get(revision, "")
            page.append(KeyRevision(event, times.get(revision), self._last_value, author, message))
            self._last_value = event.kv.value
        return page

    async def _origins(self, revisions: Sequence[int]) -> AuthorsResponse:
        found = AuthorsResponse()
        try:
            for some in batched(revisions, _MAX_AUTHORS):
                request = AuthorsRequest(key=self._key, revisions=some)
                found.MergeFrom(await self._channel.unary(methods.AUTHORS, request))
        except KVError as error:
            if error.code is not Code.UNIMPLEMENTED:  # etcd lacks the method.
                raise
        return found


async def readable_revision(channel: Channel, key: bytes, revision: int) -> int:
    """A revision that can be read, and at which ``key`` is as it was at ``revision``.

    A compaction keeps the last version of each key, but only a read at the compaction's revision or later returns it.

    Raises:
        CompactedError: that version of the key is lost.
    """
    request = pb.RangeRequest(key=key, revision=revision, keys_only=True)
    try:
        await channel.unary(methods.RANGE, request)
    except CompactedError:
        request.revision = await oldest_revision(channel, key)
        kept = (await channel.unary(methods.RANGE, request)).kvs
        if not kept or kept[0].mod_revision > revision:
            raise
    return request.revision


async def oldest_revision(channel: Channel, key: bytes, range_end: bytes = b"") -> int:
    """The oldest revision that can be read, after the server has refused an older one.

    It is in the error for a watch of ``key``. etcd has no other method that returns it to every user.

    Raises:
        CompactedError: the server did not return it.
    """
    watcher = Watcher(channel, pb.WatchCreateRequest(key=key, range_end=range_end, start_revision=1))
    # The watch might never fail, because another server may have compacted nothing.
    timeout = channel.reactor.callLater(channel.timeout_s, watcher.cancel)
    try:
        async for _ in watcher:
            pass
    except CompactedError as error:
        return error.compact_revision
    finally:
        watcher.cancel()
        if timeout.active():
            timeout.cancel()
    raise CompactedError
