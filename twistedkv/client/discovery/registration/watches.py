"""Notices when somebody changes the keys of a registration."""

from collections.abc import Callable, Collection, Sequence
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.client.awaitable import is_cancellation
from twistedkv.client.discovery.registration.access import KeyRange
from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import LASTING
from twistedkv.errors import Code, KVError, PermissionDeniedError, QuotaExceededError
from twistedkv.pb.rpc_pb2 import WatchCreateRequest
from twistedkv.scheduling.backoff import jittered

# With more services than this, all share one watch, which also gets the changes of the services between them.
_MAX_SEPARATE: Final = 8
_PAUSE_S: Final = 0.5
_REFUSED_PAUSE_S: Final = 10.0

_log = Logger()


class RegistrationWatches:
    """The watches of keys below one prefix.

    Args:
        changed: gets a key, which may be any in the range, and the revision of its change.
        missed: gets keys whose changes may have been missed.
    """

    def __init__(
        self,
        channel: Channel,
        changed: Callable[[bytes, int], None],
        missed: Callable[[Collection[bytes]], None],
    ) -> None:
        self._channel = channel
        self._changed = changed
        self._missed = missed
        self._groups: Sequence[Collection[bytes]] = ()
        self._may_share = True  # This becomes False if the user turns out to have permissions only for single services.
        self._keys: dict[KeyRange, Collection[bytes]] = {}
        self._running: dict[KeyRange, Deferred[None]] = {}

    def follow(self, groups: Sequence[Collection[bytes]]) -> None:
        """Watch these keys from now on. Each group holds the keys of one service."""
        self._groups = groups
        if self._is_shared:
            groups = [[key for group in groups for key in group]]
        self._keys = {KeyRange.around(group): group for group in groups}
        for key_range in self._running.keys() - self._keys.keys():
            self._running.pop(key_range).cancel()
        for key_range in self._keys.keys() - self._running.keys():
            self._running[key_range] = Deferred.fromCoroutine(self._keep(key_range)).addErrback(_failed)

    @property
    def _is_shared(self) -> bool:
        return self._may_share and len(self._groups) > _MAX_SEPARATE

    async def _keep(self, key_range: KeyRange) -> None:
        while True:
            pause_s = _PAUSE_S
            try:
                await self._watch(key_range)
            except KVError as error:
                if error.code == Code.CANCELLED:
                    return
                if isinstance(error, PermissionDeniedError) and self._is_shared:
                    self._may_share = False
                    del self._running[key_range]
                    self.follow(self._groups)
                    return
                if error.code in LASTING or isinstance(error, QuotaExceededError):
                    self._missed(self._keys[key_range])  # Comparing the keys shows what is refused.
                    pause_s = _REFUSED_PAUSE_S
            await deferLater(self._channel.reactor, jittered(pause_s, self._channel.random))

    async def _watch(self, key_range: KeyRange) -> None:
        request = WatchCreateRequest(key=key_range.start, range_end=key_range.end)
        is_quiet = key_range != next(iter(self._keys), key_range)  # One watch is enough to log an outage.
        with Watcher(self._channel, request, is_quiet=is_quiet) as watcher:
            async for response in watcher:
                if response.canceled:
                    raise cancel_error(response)
                if response.created:
                    self._missed(self._keys[key_range])
                for event in response.events:
                    self._changed(event.kv.key, event.kv.mod_revision)


def _failed(failure: Failure) -> None:
    if not is_cancellation(failure):
        _log.failure("the watch of a registration has ended", failure)
