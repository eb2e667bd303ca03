"""What ``render`` and ``run`` share: reading keys at one revision, and waiting for their changes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import click
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import LogEvent, LogLevel, formatEvent, globalLogBeginner

from twistedkv.cli.command import arguments_after_dashes, settings
from twistedkv.cli.failures import CommandError
from twistedkv.cli.options import Duration
from twistedkv.cli.terminal import printable
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.watcher import Watcher
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.renewal import RENEWAL_LOG
from twistedkv.config.redaction import without_secrets
from twistedkv.errors import KVError, PermissionDeniedError
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.rpc_pb2 import WatchCreateRequest
from twistedkv.scheduling.deferreds import first_of
from twistedkv.scheduling.repeatederror import RepeatedError

MAX_SETTLE_S: Final = 5.0  # keys that keep changing are used after this time, or four times --settle if that is longer
_PAUSES_S: Final = (1.0, 2.0, 4.0, 8.0, 15.0)  # before each further attempt


class Wait(Duration):
    """A duration that is not negative."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        seconds = super().convert(value, param, ctx)
        if seconds < 0:
            self.fail(f"{value!r} is negative", param, ctx)
        return seconds


settle_option = click.option(
    "--settle",
    "settle_s",
    type=Wait(),
    default="250ms",
    show_default=True,
    help="Wait until there have been no changes for this long.",
)
stop_timeout_option = click.option(
    "--stop-timeout",
    "stop_timeout_s",
    type=Wait(),
    default="30s",
    show_default=True,
    help="Time to wait for the program to exit before killing it.",
)


def _after_dashes(_: click.Context, __: click.Parameter, words: Sequence[str]) -> Sequence[str]:
    if len(words) != len(arguments_after_dashes() or ()):
        raise click.UsageError("wrong number of arguments; put -- before a program and its arguments")
    return words


program_argument = click.argument("program", nargs=-1, metavar="[-- PROGRAM...]", callback=_after_dashes)


def say(text: object) -> None:
    """Print one line on standard error, which the program may share."""
    with suppress(OSError):  # the reader of standard error has exited; that must not end a registration
        click.echo(f"tkv: {printable(without_secrets(' '.join(str(text).split())).encode(errors='replace'))}", err=True)


def log_to_terminal() -> None:
    """Print what the client library reports, such as outages and failed checks."""

    def observe(event: LogEvent) -> None:
        if event.get("log_namespace") == RENEWAL_LOG:
            return  # every command prints these
        is_ours = event.get("log_namespace", "").startswith("twistedkv.client.")
        if event.get("log_level", LogLevel.debug) >= (LogLevel.info if is_ours else LogLevel.error):
            say(formatEvent(event) + (f": {event['log_failure'].value!r}" if "log_failure" in event else ""))

    if not settings().debug:  # which prints everything
        globalLogBeginner.beginLoggingTo([observe], redirectStandardIO=False)  # type: ignore[list-item]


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
    """Names the keys, because a template may read many."""

    def __init__(self, keys: _Keys) -> None:
        what = f"the {'prefix' if keys.is_prefix else 'key'} {printable(keys.name)}"
        self.text = f"{PermissionDeniedError.text} to read {what}"  # type: ignore[misc]


class Reading:
    """Keys as of one revision, which is that of the first read."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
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
        """Like :meth:`read`, if that needs no request."""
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
        """Wait until a key that was read, or was missing, has changed, and then none for ``settle_s``."""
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
            await first_of(settled, *(Deferred.fromCoroutine(self._watch(each, changed)) for each in self._read))
        finally:
            if timer is not None and timer.active():
                timer.cancel()

    async def _fetch(self, keys: _Keys) -> dict[bytes, bytes]:
        reader = RangeReader(self._channel, keys.name, self.revision, is_prefix=keys.is_prefix)
        try:
            pairs = [pair async for page in reader.pages() for pair in page if pair.key.endswith(keys.ending)]
        except PermissionDeniedError:
            raise _UnreadableError(keys) from None
        found = {pair.key: pair.value for pair in pairs}
        self._read[keys], self.revision = found, reader.revision
        return found

    async def _watch(self, keys: _Keys, changed: Callable[[], None]) -> None:
        """Returns if the watch cannot go on, for example after a compaction. Reading again shows the reason."""
        start, end = prefix_range(keys.name) if keys.is_prefix else (keys.name, b"")
        request = WatchCreateRequest(key=start, range_end=end, start_revision=self.revision + 1)
        with suppress(KVError), Watcher(self._channel, request, is_quiet=bool(keys.ending)) as watcher:
            async for response in watcher:
                if any(event.kv.key.endswith(keys.ending) for event in response.events):
                    changed()
        await deferLater(self._channel.reactor, _PAUSES_S[0])


class Attempts:
    """Reports each failure of repeated work once, and says how long to pause."""

    def __init__(self) -> None:
        self._failures = 0
        self._error = RepeatedError()

    def failed(self, error: Exception, consequence: str) -> float:
        """Returns the pause before the next attempt."""
        if self._error.is_new(error):
            say(f"{error}; {consequence}")
        self._failures += 1
        if isinstance(error, KVError):
            return _PAUSES_S[0]  # such an attempt only reads keys, and runs no program, so it is repeated soon
        return _PAUSES_S[min(self._failures, len(_PAUSES_S)) - 1]

    def succeeded(self) -> None:
        """The next failure is new."""
        self._failures = 0
        self._error.clear()
