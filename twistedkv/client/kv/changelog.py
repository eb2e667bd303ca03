"""The changes of a range of keys, newest first, with their times, authors and messages."""

from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from math import inf

from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, KVError, RPCError
from twistedkv.pb.history_pb2 import ChangedRevision, ChangesRequest
from twistedkv.pb.methods import CHANGES

MAX_GROUP = 1_000  # A command during which others have made more changes than this is listed in several entries.


@dataclass(slots=True)
class ChangeEntry:
    """One change: a revision, or all transactions of a command such as ``import``."""

    revision: int  # The last revision that has changed a key of the range.
    first_revision: int
    time: datetime | None  # The time of the last revision; None if it is unknown.
    author: str
    message: str
    is_partial: bool  # Whether it began before the last compaction, which has dropped the keys that were changed again.
    keys: dict[bytes, str] = field(default_factory=dict)  # Each key is "created", "changed" or "deleted".
    omitted: int = 0  # The number of other changes of keys.


class Changelog:
    """Reads the changes of a range, as far as compactions have left them.

    Args:
        before: read only earlier revisions; 0 for all.
        max_keys: keep only this many keys of an entry.

    Attributes:
        compacted: earlier entries are partial or lost; 0 if none are. Known from the first group on.
    """

    def __init__(self, channel: Channel, key: bytes, range_end: bytes, before: int = 0, max_keys: float = inf) -> None:
        self._channel = channel
        self._max_keys = max_keys
        self._request = ChangesRequest(key=key, range_end=range_end, before=before)
        self.compacted = 0

    async def groups(self) -> AsyncGenerator[list[ChangeEntry]]:
        """The entries, newest first. A group has several if others have changed keys during a command.

        A page must end with a whole group, so that the next one can begin before its lowest ``first_revision``.
        """
        group: dict[tuple[int, str, str], ChangeEntry] = {}
        lowest = previous = 0  # The group may have more revisions, down to the lowest one.
        async for part in self._parts():
            if part.revision < lowest or (len(group) >= MAX_GROUP and part.revision < previous):
                yield list(group.values())
                group = {}
            first = part.continues or part.revision
            lowest = min(lowest, first) if group else first
            time = datetime.fromtimestamp(part.second, UTC) if part.second else None
            new = ChangeEntry(part.revision, part.revision, time, part.author, part.message, first < self.compacted)
            entry = group.setdefault((first, part.author, part.message), new)
            entry.first_revision = previous = part.revision
            for each in part.keys:
                if len(entry.keys) < self._max_keys:
                    entry.keys.setdefault(each.key, ("deleted", "created", "changed")[min(each.version, 2)])
                else:
                    entry.omitted += 1
        if group:
            yield list(group.values())

    async def _parts(self) -> AsyncGenerator[ChangedRevision]:
        while True:
            try:
                response = await self._channel.unary(CHANGES, self._request)
            except KVError as error:
                if error.code is Code.UNIMPLEMENTED:
                    text = "this server cannot list the changes of a prefix; connect to one with twistedkv 2.0 or later"
                    raise RPCError(error.code, text) from error
                raise
            self.compacted, self._request.position = response.compacted, response.position
            for part in response.revisions:
                yield part
            if not response.position:
                return
