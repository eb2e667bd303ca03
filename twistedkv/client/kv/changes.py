"""Watches of the public client, which yield one change at a time."""

from collections import deque
from collections.abc import AsyncGenerator
from dataclasses import dataclass

from twistedkv.client.awaitable import Iteration, enters_block, returns_deferred
from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.pb.kv_pb2 import Event
from twistedkv.pb.rpc_pb2 import WatchResponse


@dataclass(frozen=True, slots=True)
class Change:
    """A put or a deletion of one key.

    Attributes:
        key: the key that has changed.
        value: the new value; None if the key was deleted.
        revision: the revision of the change.
        previous: the value before the change; None if there was none, or if the watch was created without
            ``previous=True``.
    """

    key: bytes
    value: bytes | None
    revision: int
    previous: bytes | None


class Changes:
    """A watch, which yields each :class:`Change` in order: ``async for change in changes``.

    After a lost connection, no change is missing or repeated. ``async with`` waits until the server has created the
    watch, so that no later change is missed, and cancels the watch at the end. Without it, the watch begins and ends
    with the iteration.

    To limit the wait, put ``asyncio.timeout`` around the loop. After a timeout, you can iterate again inside the same
    ``async with`` block, and no change is lost.

    Raises:
        CompactedError: the changes since ``revision`` were compacted. Read the keys, and watch from their revision.
    """

    def __init__(self, watcher: Watcher) -> None:
        self._watcher = watcher
        self._channel = watcher._channel  # See coroutine_function.
        self._entered = False
        # The queue is not kept in the generator, because each loop gets a new generator.
        self._unread: deque[Change] = deque()

    def __repr__(self) -> str:
        return repr(self._watcher)

    @enters_block
    async def __aenter__(self) -> Changes:
        self._entered = True
        try:
            _check(await anext(self._watcher))
        except BaseException:
            self._watcher.cancel()
            raise
        return self

    @returns_deferred
    async def __aexit__(self, *exception: object) -> None:
        self._watcher.cancel()

    def __aiter__(self) -> Iteration[Change]:
        return Iteration(self._iterate(), self._unread.appendleft, self._channel, ready=self._unread)

    async def _iterate(self) -> AsyncGenerator[Change]:
        try:
            while True:
                while self._unread:
                    yield self._unread.popleft()
                response = await anext(self._watcher, None)
                if response is None:
                    return
                _check(response)
                self._unread.extend(map(change_of, response.events))
        finally:
            if not self._entered:
                self._watcher.cancel()


def _check(response: WatchResponse) -> None:
    if response.canceled:
        raise cancel_error(response)


def change_of(event: Event) -> Change:
    """The change that an event of the API describes."""
    pair, deleted = event.kv, event.type == Event.DELETE
    previous = event.prev_kv.value if event.HasField("prev_kv") else None
    return Change(pair.key, None if deleted else pair.value, pair.mod_revision, previous)
