"""The base class of tasks that keep a copy of the keys with a prefix."""

from abc import abstractmethod
from collections.abc import Awaitable
from contextlib import suppress
from itertools import groupby

from twistedkv.client.concurrency.task import PersistentTask
from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import CompactedError
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import Event
from twistedkv.pb.rpc_pb2 import WatchCreateRequest


class BaseMirror(PersistentTask):
    """A task that keeps a copy of the keys with a prefix.

    Each attempt of a subclass reads the keys, sets ``revision``, and then awaits :meth:`_follow`.
    """

    def __init__(self, channel: Channel, prefix: bytes) -> None:
        super().__init__(channel, f"mirror {prefix.decode(errors='replace')!r}")
        self._prefix = prefix
        self._watcher: Watcher | None = None
        self.revision = 0

    @property
    def is_current(self) -> bool:
        """Whether the mirror is in sync with the cluster. If not, it holds the last known values.

        This becomes false immediately if the connection breaks, a few seconds after the server loses its leader, and 16
        seconds after the network or the server stops responding.
        """
        return self._watcher is not None and self._watcher.is_connected

    @abstractmethod
    def _apply(self, events: list[Event]) -> Awaitable[None] | None:
        """Apply the events of one revision, and set ``revision``. Later events wait for the result, if there is one."""

    async def _follow(self) -> None:
        """Apply each change after ``revision``. Returns after a compaction, so that the keys are read again."""
        start, end = prefix_range(self._prefix)
        request = WatchCreateRequest(key=start, range_end=end, start_revision=self.revision + 1)
        with suppress(CompactedError), Watcher(self._channel, request) as watcher:
            self._watcher = watcher
            async for response in watcher:
                if response.canceled:
                    raise cancel_error(response)
                # Success is reported only now, so that the block begins with a mirror that is current.
                if not self._begun or self._was_beyond_quota:
                    self._succeeded()
                for _, events in groupby(response.events, lambda event: event.kv.mod_revision):
                    if (applying := self._apply(list(events))) is not None:
                        await applying
