"""Mirrors whose values are text or JSON, and whose keys are strings without the prefix."""

from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from typing import Protocol, Self

from twisted.logger import Logger

from twistedkv.client.awaitable import enters_block, returns_deferred
from twistedkv.client.concurrency.mirror import Mirror
from twistedkv.client.kv.changes import Change
from twistedkv.client.kv.values import as_text, decoded
from twistedkv.pb.keys import as_bytes


class _Raw(Protocol):
    @property
    def revision(self) -> int: ...
    @property
    def is_current(self) -> bool: ...
    def __getitem__(self, key: bytes) -> bytes: ...
    def items(self) -> ItemsView[bytes, bytes]: ...


_log = Logger()


class DecodingView[Raw: _Raw, V](Mapping[str, V]):
    """A view of a mirror that decodes a value on each read, so that the reader may change what it gets.

    A malformed value counts as missing, and is logged once: a typing error must not break each request of a program.
    """

    def __init__(
        self,
        mirror: Callable[[bytes, Callable[[Change], object] | None], Raw],
        prefix: str | bytes,
        decode: Callable[[bytes], V],
        on_change: Callable[[str, V | None], object] | None,
    ) -> None:
        self._prefix = as_bytes(prefix)
        self._decode = decode
        self._logged: dict[bytes, bytes] = {}

        def report(change: Change) -> object:
            found = {} if change.value is None else self._entry(change.key, change.value)
            name = as_text(change.key.removeprefix(self._prefix))
            return on_change and on_change(name, found.get(name))

        self._raw = mirror(self._prefix, None if on_change is None else report)

    def __getitem__(self, name: str) -> V:
        key = self._prefix + as_bytes(name)
        try:
            return self._entry(key, self._raw[key])[as_text(name)]
        except KeyError:
            raise KeyError(name) from None

    def __iter__(self) -> Iterator[str]:
        return iter(self.copy())

    def __len__(self) -> int:
        return len(self.copy())

    def __repr__(self) -> str:
        return f"<decoded {repr(self._raw)[1:]}"

    def copy(self) -> dict[str, V]:
        """Return a dictionary of the current keys and values."""
        return {name: value for key, raw in self._raw.items() for name, value in self._entry(key, raw).items()}

    def items(self) -> ItemsView[str, V]:
        """A snapshot of the keys and values."""
        return self.copy().items()

    def values(self) -> ValuesView[V]:
        """A snapshot of the values."""
        return self.copy().values()

    @property
    def revision(self) -> int:
        """The revision of the last change that the mirror includes."""
        return self._raw.revision

    @property
    def is_current(self) -> bool:
        """Whether the mirror is in sync with the cluster; see :attr:`Mirror.is_current`."""
        return self._raw.is_current

    def _entry(self, key: bytes, value: bytes) -> dict[str, V]:
        """Return a dictionary with the decoded name and value, or an empty one if either is malformed."""
        try:
            return {key.removeprefix(self._prefix).decode(): decoded(key, value, self._decode)}
        except ValueError as error:
            if self._logged.get(key) != value:
                self._logged[key] = value
                _log.warn("a mirror leaves out a key: {error}", error=error)
            return {}


class DecodedMirror[V](DecodingView[Mirror, V]):
    """A :class:`Mirror` of text or JSON, whose keys are strings without the prefix.

    A malformed value is logged, and counts as missing. Each read decodes the value again, so you may change the result.
    """

    @enters_block
    async def __aenter__(self) -> Self:
        await self._raw.__aenter__()
        return self

    @returns_deferred
    async def __aexit__(self, *exception: object) -> None:
        await self._raw.__aexit__()
