"""A mirror that keeps the last valid settings object."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Self, cast

from twisted.logger import Logger

from twistedkv.client.awaitable import enters_block, returns_deferred
from twistedkv.client.concurrency.mirror import Mirror
from twistedkv.client.kv.changes import Change
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.values import as_text
from twistedkv.client.settings.schema import settings_reader
from twistedkv.client.settings.tree import InvalidSettingsError, SettingNode
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError
from twistedkv.pb.kv_pb2 import Event

_log = Logger()


@dataclass(frozen=True, slots=True)
class _SettingsChange(Change):
    """The first change of a revision, with the object that the whole revision has resulted in."""

    settings: Any


def passing_settings[T](on_change: Callable[[T], object] | None) -> Callable[[Change], object] | None:
    """Adapt a program's callback to a :class:`ValidatingMirror`."""
    return None if on_change is None else lambda change: on_change(cast(_SettingsChange, change).settings)


class ValidatingMirror[T](Mirror):
    """A mirror that creates an object from its keys at each revision, and reports one change for each new object."""

    _settings: T  # This is set before the mirror can be read.

    def __init__(
        self,
        channel: Channel,
        prefix: bytes,
        read: Callable[[SettingNode], T],
        on_change: Callable[[Change], object] | None,
        allow_stale: bool,
    ) -> None:
        super().__init__(channel, prefix, on_change, allow_stale=allow_stale)
        self._read = read
        self._problems: dict[str, str] = {}
        self._revisions: dict[bytes, int] = {}  # The revision of each key's last change.

    @property
    def settings(self) -> T:
        self._current()  # This raises an exception if the mirror cannot be read.
        return self._settings

    @property
    def last_error(self) -> KVError | None:
        problems = self._problems  # Another thread may replace the attribute.
        return InvalidSettingsError(problems) if problems else super().last_error

    def inherit(self, parent: Mirror) -> None:
        if isinstance(parent, ValidatingMirror) and parent._begun:
            self._settings, self._problems = parent._settings, parent._problems
        super().inherit(parent)

    async def _read_values(self, reader: RangeReader) -> dict[bytes, bytes]:
        pairs = [pair async for page in reader.pages() for pair in page]
        self._revisions = {pair.key: pair.mod_revision for pair in pairs}
        return {pair.key: pair.value for pair in pairs}

    def _apply(self, events: list[Event]) -> None:
        for event in events:
            if event.type == Event.DELETE:
                self._revisions.pop(event.kv.key, None)
            else:
                self._revisions[event.kv.key] = event.kv.mod_revision
        super()._apply(events)

    def _process(self, changes: list[Change]) -> list[Change]:
        if self._begun and not changes:
            return []
        try:
            settings = self._read(SettingNode.of(self._prefix, self._values, self._revisions))
        except InvalidSettingsError as error:
            if not self._begun:
                raise
            self._log_problems(error.problems, changes)
            return []
        if self._problems:
            _log.info("the settings in {prefix!r} are valid again", prefix=as_text(self._prefix))
        is_new = self._begun and settings != self._settings
        self._settings, self._problems = settings, {}
        if not is_new:
            return []
        first = changes[0]
        return [_SettingsChange(first.key, first.value, first.revision, first.previous, settings)]

    def _log_problems(self, problems: dict[str, str], changes: list[Change]) -> None:
        """Log the problems that are new, or whose key has another invalid value."""
        changed = [as_text(change.key) for change in changes if change.value != change.previous]
        for key, reason in problems.items():
            if key in changed or self._problems.get(key) != reason:
                # The key of a failed check is a prefix, which does not say what to correct.
                cause = "" if key in changed else f" (after a change of {', '.join(map(repr, changed))})"
                _log.warn("keeping the last valid settings: {key!r}: {reason}", key=key, reason=reason + cause)
        self._problems = problems


class SettingsMirror[T]:
    """The keys with a prefix as a dataclass or a pydantic model, up to date until the ``async with`` block ends.

    Each change creates a new object, and the changes of a transaction appear together. While any key is invalid, the
    mirror keeps the last valid object, and logs the key and the reason once. In an outage, it behaves like a
    :class:`Mirror`. The class's own checks run in the client's event loop, so they must not block or use the client.

    Raises:
        InvalidSettingsError: a key is invalid, or a required key is missing, when the block begins.
    """

    def __init__(
        self,
        channel: Channel,
        prefix: bytes,
        kind: type[T],
        on_change: Callable[[T], object] | None,
        *,
        allow_stale: bool = False,
    ) -> None:
        self._raw = ValidatingMirror(channel, prefix, settings_reader(kind), passing_settings(on_change), allow_stale)
        self._description = f"<mirror of {as_text(prefix)!r} as {kind.__name__}>"

    def __repr__(self) -> str:
        return self._description

    @enters_block
    async def __aenter__(self) -> Self:
        await self._raw.__aenter__()
        return self

    @returns_deferred
    async def __aexit__(self, *exception: object) -> None:
        await self._raw.__aexit__()

    @property
    def current(self) -> T:
        """The last valid object. Read it once for values that belong together. It is shared, so do not modify it."""
        return self._raw.settings

    @property
    def is_current(self) -> bool:
        """Whether the mirror is in sync with the cluster, even if a key is invalid; see :attr:`Mirror.is_current`."""
        return self._raw.is_current

    @property
    def last_error(self) -> KVError | None:
        """An :class:`InvalidSettingsError` while a key is invalid, or else the error of a failed attempt to read.

        It is None again once the problem is solved. To detect an outage, use :attr:`is_current`.
        """
        return self._raw.last_error
