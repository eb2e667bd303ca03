"""Times and revisions on the command line, and errors for those that have been compacted."""

from datetime import UTC, datetime
from typing import Final

from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.client.kv.history import oldest_revision
from twistedkv.client.kv.times import NoTimesError, TooEarlyError, known_times, revision_at
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import CompactedError
from twistedkv.keyspace.timeparse import parse_time, time_text

_NO_TIMES: Final = "this server does not know when its revisions were reached; use a revision instead of a time"
_MAX_DIGITS: Final = 18  # A revision has 64 bits, so a number with this many digits always fits.

Point = int | datetime  # A point in the history of a cluster is a revision or a time.


class HistoryGoneError(CommandError):
    """The data of a time or revision has been compacted. ``oldest`` is the first revision that is left."""

    def __init__(self, message: str, oldest: int, time: datetime | None) -> None:
        when = f", from {time_text(time)}" if time else ""
        super().__init__(message, hint=f"the oldest revision that is left is {oldest}{when}")
        self.oldest = oldest


class UnknownTimeError(CommandError):
    """The server has not recorded times as early as the requested one."""


def parse_past_time(text: str, or_else: str = "") -> datetime:
    """A time on the command line. ``or_else`` is added to the error, and names an alternative.

    Raises:
        CommandError: it is not a time, or in the future.
    """
    try:
        return parse_time(text, datetime.now(UTC))
    except ValueError as error:
        raise CommandError(f"{error}{or_else}", ExitStatus.BAD_ARGUMENTS) from None


def parse_point(text: str) -> Point:
    """A revision or a time on the command line.

    Raises:
        CommandError: it is neither.
    """
    is_revision = text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS
    return int(text) if is_revision else parse_past_time(text, ", or a revision")


async def resolve_point(channel: Channel, point: Point, *, serializable: bool = False) -> int:
    """The revision that was current at ``point``.

    Raises:
        CommandError: the server does not know the times of its revisions, or it was compacted.
    """
    if isinstance(point, int):
        return point
    try:
        return await revision_at(channel, point, serializable=serializable)
    except NoTimesError:
        raise CommandError(_NO_TIMES) from None
    except TooEarlyError as error:
        when = time_text(point)
        if error.oldest:
            raise HistoryGoneError(f"no data is left from {when}", error.revision, error.oldest) from None
        hint = (
            f"it did not record times then; use a revision instead, from {error.revision} on: `history KEY` lists them"
        )
        raise UnknownTimeError(f"the server does not know its revision at {when}", hint=hint) from None


async def compaction_error(channel: Channel, key: bytes, range_end: bytes = b"") -> CommandError:
    """The error for a revision that the server has refused to read because it was compacted."""
    oldest = await oldest_revision(channel, key, range_end)
    times = await known_times(channel, [oldest])
    return HistoryGoneError(CompactedError.text, oldest, times.get(oldest))
