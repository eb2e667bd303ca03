"""Typed settings for programs without an event loop."""

from collections.abc import Callable
from typing import cast

from twisted.internet.defer import Deferred

from twistedkv.client.blocking.context import BlockingContext
from twistedkv.client.blocking.wrappers import BlockingMirror
from twistedkv.client.client import Client
from twistedkv.client.concurrency.mirror import Mirror
from twistedkv.client.kv.changes import Change
from twistedkv.client.kv.values import as_text
from twistedkv.client.loopthread import LoopThread
from twistedkv.client.settings.mirror import ValidatingMirror, passing_settings
from twistedkv.client.settings.schema import settings_reader
from twistedkv.errors import NO_RESPONSE, Code, KVError, RPCError
from twistedkv.pb.keys import as_bytes


class BlockingValidatingMirror[T](BlockingMirror):
    """A :class:`BlockingMirror` that keeps a :class:`ValidatingMirror` in each process."""

    def __init__(
        self,
        connect: Callable[[], tuple[LoopThread, Client]],
        prefix: str | bytes,
        kind: type[T],
        on_change: Callable[[T], object] | None,
        timeout_s: float,
        allow_stale: bool,
    ) -> None:
        super().__init__(connect, prefix, passing_settings(on_change), timeout_s, allow_stale)
        self._read = settings_reader(kind)
        self._kind = kind

    def __repr__(self) -> str:
        return f"<mirror of {as_text(self._prefix)!r} as {self._kind.__name__}>"

    @property
    def settings(self) -> T:
        return cast(ValidatingMirror[T], self._current(self._timeout_s)).settings

    def _new_mirror(self, client: Client, on_change: Callable[[Change], object] | None) -> Mirror:
        return ValidatingMirror(client.channel, as_bytes(self._prefix), self._read, on_change, self._allow_stale)


class BlockingSettingsMirror[T](BlockingContext):
    """A :class:`SettingsMirror` that starts, survives a fork and calls ``on_change`` as a :class:`BlockingMirror` does.

    Raises:
        InvalidSettingsError: a key is invalid, or a required key is missing, at the start. The next read tries again.
    """

    def __init__(self, raw: BlockingValidatingMirror[T]) -> None:
        self._raw = raw

    def __repr__(self) -> str:
        return repr(self._raw)

    def _acquire(self) -> None:
        self._raw._acquire()

    def _release(self) -> Deferred[None]:
        return self._raw._release()

    @property
    def current(self) -> T:
        """The last valid object. Read it once for values that belong together. It is shared, so do not modify it."""
        return self._raw.settings

    @property
    def is_current(self) -> bool:
        """Whether the mirror is in sync with the cluster, even if a key is invalid. Starts it, as a read does."""
        return self._raw.is_current

    @property
    def last_error(self) -> KVError | None:
        """See :attr:`SettingsMirror.last_error`. Starts the mirror, and returns the error if that fails."""
        try:
            return self._raw._current(self._raw._timeout_s).last_error
        except (KVError, TimeoutError) as error:
            return error if isinstance(error, KVError) else RPCError(Code.DEADLINE_EXCEEDED, NO_RESPONSE)
