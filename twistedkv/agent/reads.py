"""Reads keys at one revision, and waits until one of the keys that were read has changed."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.agent.errors import CommandError
from twistedkv.agent.retries import PAUSES_S
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.watcher import Watcher
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError, PermissionDeniedError
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.rpc_pb2 import WatchCreateRequest
from twistedkv.scheduling.backoff import jittered
from twistedkv.scheduling.deferreds import first_of
from twistedkv.text.printable import printable

# Keys that keep changing are used after this time, or after four times --settle if that is longer.
MAX_SETTLE_S: Final = 5.0


def text_of(key: bytes, value: bytes) -> str:
    """A value as text. Raises CommandError if it is binary, which no variable or configuration file can hold."""
    try:
        if b"\0" in value:
            raise CommandError(f"the value of {printable(key)} contains a NUL character")
        return value.decode("utf-8-sig")
    except UnicodeDecodeError:
        raise CommandError(f"the value of {printable(key)} is not text in UTF-8") from None


class _Keys(NamedTuple):
    name: bytes
    is_prefix: bool
    ending: bytes = b""


class _UnreadableError(PermissionDeniedError):
    """A read was denied. The message names the keys, because a template may read many."""

    def __init__(self, keys: _Keys) -> None:
        what = f"the {'prefix' if keys.is_prefix else 'key'} {printable(keys.name)}"
        self.text = f"{PermissionDeniedError.text} to read {what}"  # type: ignore[misc]


class TrackedReads:
    """Reads keys at the revision of the first read, and remembers them in order to wait for their changes."""

    def __init__(self, channel: Channel, *, serializable: bool = False) -> None:
        self._channel = channel
        self._serializable = serializable
        self.revision = 0
        self._read: dict[_Keys, dict[bytes, bytes]] = {}

    async def read(self, name: bytes, is_prefix: bool) -> dict[bytes, bytes]:
        """The value of one key, or those of all keys with a prefix."""
        found = self.known(name, is_prefix)
        return await self._fetch(_Keys(name, is_prefix)) if found is None else found

    async def read_ending(self, prefix: bytes, ending: bytes) -> dict[bytes, bytes]:
        """The values of the keys with a prefix and an ending. Changes of other keys with the prefix do not count."""
        return await self._fetch(_Keys(prefix, True, ending))

    def known(self, name: bytes, is_prefix: bool) -> dict[bytes, bytes] | None:
        """Return the result of :meth:`read` if earlier reads cover it, and otherwise None."""
        if _Keys(name, is_prefix) in self._read:
            return self._read[_Keys(name, is_prefix)]
        for length in range(len(name) + 1):
            around = self._read.get(_Keys(name[:length], True))
            if around is not None:
                if is_prefix:
                    return {key: value for key, value in around.items() if key.startswith(name)}
                return {name: around[name]} if name in around else {}
        return None

    async def until_changed(self, settle_s: float) -> None:
        """Wait until a key that was read or was missing changes, and then until ``settle_s`` pass without a change."""
        clock, settled = self._channel.reactor, Deferred[None]()
        timer: Any = None
        latest_s = 0.0

        def changed() -> None:
            nonlocal timer, latest_s
            if timer is None:
                timer = clock.callLater(settle_s, settled.callback, None)
                latest_s = clock.seconds() + max(MAX_SETTLE_S, 4 * settle_s)
            elif timer.active():
                timer.reset(max(0.0, min(settle_s, latest_s - clock.seconds())))

        try:
            await first_of(settled, *(Deferred.fromCoroutine(self._watch(keys, changed)) for keys in self._read))
        finally:
            if timer is not None and timer.active():
                timer.cancel()

    async def _fetch(self, keys: _Keys) -> dict[bytes, bytes]:
        reader = RangeReader(
            self._channel, keys.name, self.revision, is_prefix=keys.is_prefix, serializable=self._serializable
        )
        try:
            pairs = [pair async for page in reader.pages() for pair in page if pair.key.endswith(keys.ending)]
        except PermissionDeniedError:
            raise _UnreadableError(keys) from None
        found = {pair.key: pair.value for pair in pairs}
        self._read[keys], self.revision = found, reader.revision
        return found

    async def _watch(self, keys: _Keys, changed: Callable[[], None]) -> None:
        """Call ``changed`` for each change of these keys.

        Returns if the watch cannot go on, for example after a compaction. Reading again shows the reason.
        """
        start, end = prefix_range(keys.name) if keys.is_prefix else (keys.name, b"")
        request = WatchCreateRequest(key=start, range_end=end, start_revision=self.revision + 1)
        with suppress(KVError), Watcher(self._channel, request, is_quiet=bool(keys.ending)) as watcher:
            async for response in watcher:
                if any(event.kv.key.endswith(keys.ending) for event in response.events):
                    changed()
        await deferLater(self._channel.reactor, jittered(PAUSES_S[0], self._channel.random))
