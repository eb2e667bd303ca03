"""A copy of all keys with a prefix, which follows every change."""

import asyncio
import sys
from collections import deque
from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from dataclasses import replace
from inspect import iscoroutine
from itertools import chain, repeat
from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from twistedkv.client.awaitable import call_async, is_cancellation
from twistedkv.client.concurrency.basemirror import BaseMirror
from twistedkv.client.kv.changes import Change, change_of
from twistedkv.client.kv.rangereader import RangeReader, quorum_error
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import LASTING
from twistedkv.errors import KVError
from twistedkv.pb.keys import as_bytes
from twistedkv.pb.kv_pb2 import Event

_log = Logger()


# The keys are bytes, but a string can look one up. Only Any lets type checkers accept both.
class Mirror(BaseMirror, Mapping[Any, bytes]):
    """A read-only mapping of the keys with a prefix, which stays up to date until its ``async with`` block ends.

    The mapping is complete when the block begins. You can look up a key as bytes or as a string. During an outage, the
    mirror keeps the last known values. Afterwards it catches up completely, even if the cluster has compacted the
    changes or was restored from a backup. The changes of a transaction appear together, also to other threads. After
    the block, the mirror keeps its last values.

    Args:
        on_change: called for each change after the mapping is updated. Calls of an ``async`` function do not overlap.
        allow_stale: start even without a quorum, with one member's data, which is not current.

    Attributes:
        revision: the revision of the last change that the mirror includes.

    Raises:
        RuntimeError: you read the mirror before its block.
        KVError: you read the mirror while the servers reject its requests, for example because of a missing permission,
            or after the client was closed during the block.
    """

    def __init__(
        self,
        channel: Channel,
        prefix: bytes,
        on_change: Callable[[Change], object] | None,
        *,
        allow_stale: bool = False,
    ) -> None:
        super().__init__(channel, prefix)
        self._allow_stale = allow_stale
        self._on_change = on_change
        self._values: dict[bytes, bytes] = {}
        self._unreported: deque[Change] = deque()
        self._reporting: Deferred[None] | None = None

    def __getitem__(self, key: str | bytes) -> bytes:
        return self._current()[as_bytes(key)]

    def __iter__(self) -> Iterator[bytes]:
        # Iterate over a copy, because the mirror may change while the caller awaits something in its loop.
        return iter(self._current().copy())

    def __len__(self) -> int:
        return len(self._current())

    def __repr__(self) -> str:
        return (
            f"<mirror of {self._prefix.decode(errors='replace')!r}: {self._values if self._begun else 'not read yet'}>"
        )

    def keys(self) -> KeysView[bytes]:
        """The keys, which are bytes."""
        return KeysView(self)

    def items(self) -> ItemsView[bytes, bytes]:
        """A snapshot of the keys and values."""
        return self._current().copy().items()

    def values(self) -> ValuesView[bytes]:
        """A snapshot of the values."""
        return self._current().copy().values()

    def inherit(self, parent: Mirror) -> None:
        """Use the values of the parent process's mirror if the first attempt to read the keys fails."""
        if parent._begun:
            self._values, self.revision, self._begun = parent._values.copy(), parent.revision, True

    def _current(self) -> dict[bytes, bytes]:
        error = self._last_error if self._failure is None else self._failure.value
        if isinstance(error, KVError) and error.code in LASTING:
            raise error.with_traceback(None)  # The traceback would otherwise grow with each read.
        if self._failure is not None and not is_cancellation(self._failure):
            raise RuntimeError(f"this mirror has ended with an error: {error}") from error
        if not self._begun:
            raise RuntimeError("this mirror has not read the keys yet; use it in an `async with` block")
        return self._values

    async def _attempt(self) -> None:
        # Only the first read may be stale. A later one could go back in time.
        outage = await quorum_error(self._channel, self._prefix) if self._allow_stale and not self._begun else None
        reader = RangeReader(self._channel, self._prefix, serializable=outage is not None)
        values = await self._read_values(reader)
        before, self._values, self.revision = self._values, values, reader.revision
        differing = [key for key in before | values if before.get(key) != values.get(key)] if self._begun else []
        changes = self._process([Change(key, values.get(key), self.revision, before.get(key)) for key in differing])
        if outage is not None:
            self._begin_despite(outage)
        if self._begun and not self._was_beyond_quota:
            self._succeeded()
        self._report(changes)
        await self._follow()

    async def _read_values(self, reader: RangeReader) -> dict[bytes, bytes]:
        return {pair.key: pair.value async for page in reader.pages() for pair in page}

    async def _clean_up(self) -> None:
        self._unreported.clear()
        if self._reporting is not None:
            self._reporting.cancel()
            await self._reporting

    def _apply(self, events: list[Event]) -> None:
        """Make the changes of one revision in one step, because another thread may be reading."""
        changes = [replace(change, previous=self._values.get(change.key)) for change in map(change_of, events)]
        put = {change.key: change.value for change in changes if change.value is not None}
        deleted = [change.key for change in changes if change.value is None]
        values = self._values if sys._is_gil_enabled() or len(changes) == 1 else self._values.copy()
        # One call that runs no Python code keeps the interpreter lock. Unlike another lock, that is safe in a fork.
        deque(chain(map(values.update, [put]), map(values.pop, deleted, repeat(None))), maxlen=0)
        self._values, self.revision = values, changes[0].revision
        self._report(self._process(changes))

    def _process(self, changes: list[Change]) -> list[Change]:
        """Return the changes to report. Called after each revision, and after all keys have been read."""
        return changes

    def _report(self, changes: list[Change]) -> None:
        if self._on_change is not None:
            self._unreported.extend(changes)
            if self._reporting is None or (self._reporting.called and not self._reporting.paused):
                self._reporting = Deferred.fromCoroutine(self._call_back(self._on_change))

    async def _call_back(self, on_change: Callable[[Change], object]) -> None:
        while self._unreported:
            change = self._unreported.popleft()
            try:
                if iscoroutine(result := on_change(change)):
                    await call_async(lambda: result, self._in_task)
            except Exception, asyncio.CancelledError:
                if not is_cancellation(Failure()):
                    log_failed_callback(change)


def log_failed_callback(change: Change) -> None:
    """Log the exception that a program's callback has just raised."""
    # At the default level, critical, Twisted also prints it in programs that have not configured its log.
    _log.failure("the callback for changes of {key!r} has failed", key=change.key, level=LogLevel.error)
