"""Maps revisions to times, and times to revisions. Servers of etcd do not record that."""

from collections.abc import Iterable
from datetime import UTC, datetime
from itertools import batched
from typing import Final

from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, KVError
from twistedkv.pb.history_pb2 import TimesRequest, TimesResponse
from twistedkv.pb.methods import TIMES

_MAX_REVISIONS: Final = 1000  # The most revisions in one request. Servers refuse much longer requests.


class NoTimesError(KVError):
    """The server does not record the times of its revisions, for example because it is etcd."""

    code, text = Code.UNIMPLEMENTED, "this server does not record times"


class TooEarlyError(KVError):
    """The server's history does not go back to the requested time.

    Attributes:
        revision: the oldest revision that can be read.
        oldest: the time of that revision; None if unknown.
    """

    code, text = Code.OUT_OF_RANGE, "the history does not go back that far"

    def __init__(self, revision: int, oldest: datetime | None = None) -> None:
        super().__init__()
        self.revision = revision
        self.oldest = oldest

    def __str__(self) -> str:
        return f"{self.text}; it begins at {self.oldest.astimezone()}" if self.oldest else self.text


async def ask_times(channel: Channel, request: TimesRequest) -> TimesResponse:
    """Send a request to the History service.

    Raises:
        NoTimesError: the server does not have it.
    """
    try:
        return await channel.unary(TIMES, request)
    except KVError as error:
        if error.code is Code.UNIMPLEMENTED:
            raise NoTimesError from error
        raise


async def times_of(channel: Channel, revisions: Iterable[int]) -> dict[int, datetime]:
    """See :meth:`twistedkv.client.client.Client.times`."""
    found: dict[int, datetime] = {}
    for asked in batched(list(revisions), _MAX_REVISIONS):
        response = await ask_times(channel, TimesRequest(revisions=asked))
        pairs = zip(asked, response.seconds, strict=True)
        found |= {revision: datetime.fromtimestamp(second, UTC) for revision, second in pairs if second}
    return found


async def known_times(channel: Channel, revisions: Iterable[int]) -> dict[int, datetime]:
    """The times of these revisions. Revisions whose time the server does not know are left out."""
    try:
        return await times_of(channel, revisions)
    except NoTimesError:
        return {}


async def revision_at(channel: Channel, time: datetime, *, serializable: bool = False) -> int:
    """See :meth:`twistedkv.client.client.Client.revision_at`."""
    response = await ask_times(channel, TimesRequest(seconds=[int(time.timestamp())], serializable=serializable))
    (revision,) = response.revisions
    if not revision:
        second = response.oldest_second
        raise TooEarlyError(response.oldest_revision, datetime.fromtimestamp(second, UTC) if second else None)
    return revision
