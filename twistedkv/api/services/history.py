"""History.Times, which only twistedkv has: the times of revisions, and the revision at a time."""

from dataclasses import dataclass
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred

from twistedkv.errors import Code, RPCError
from twistedkv.pb.history_pb2 import TimesRequest, TimesResponse
from twistedkv.pb.methods import TIMES
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.server.clusterclock import MAX_SKEW_S
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.server.replies import ResponseHeaders, replying, with_database
from twistedkv.storage.backend import MAX_MAIN, Backend, Bucket, TimedBackend
from twistedkv.storage.mvcc.fetching import StorageQuery
from twistedkv.storage.mvcc.store import Store
from twistedkv.storage.mvcc.undated import range_of, undated_in

MAX_NUMBERS: Final = 5_000  # The maximum number of revisions and seconds in one request.
_PER_CALL: Final = 250  # One database query looks up this many revisions and as many seconds, which takes about 10 ms.


class UndatedError(RPCError):
    """The revision at a time cannot be told, because the times of the revisions around it are unknown."""

    def __init__(self, reason: str) -> None:
        super().__init__(Code.FAILED_PRECONDITION, f"twistedkv: use a revision instead of this time: {reason}")
        self.reason = reason


@dataclass(kw_only=True, eq=False)
class HistoryService:
    """Implements History.Times, which maps revisions to times and back."""

    store: Store
    database: MemberDatabase
    headers: ResponseHeaders
    reads: ReadIndexQueue

    def methods(self) -> list[ServerMethod]:
        """The methods of this service, for the method table."""
        return [ServerMethod(TIMES, replying(self._times))]

    async def _times(self, call: Call) -> bytes:
        request = TimesRequest.FromString(call.message)
        count = len(request.revisions) + len(request.seconds)
        if count > MAX_NUMBERS:
            raise RPCError(
                Code.INVALID_ARGUMENT,
                f"twistedkv: {count} revisions and seconds in one request; ask for at most {MAX_NUMBERS} at a time",
            )
        if not request.serializable and max(request.seconds, default=-1) >= self.database.times.last_second:
            await self.reads.until_readable()  # The cluster may have more revisions from before that time.
        self.database.times.bound_undated()  # Right after a start, the periodic task may not have done this yet.
        header = self.headers.now()
        oldest, newest = max(self.store.compacted, 1), self.store.revision
        response = TimesResponse()
        for first in range(0, max(len(request.revisions), len(request.seconds), 1), _PER_CALL):
            some = slice(first, first + _PER_CALL)
            part = TimesRequest(revisions=request.revisions[some], seconds=request.seconds[some])
            response.MergeFrom(await _ask_times(self.database, part, oldest, newest, after_write=not first))
        return header + response.SerializeToString()


def _ask_times(
    database: MemberDatabase, request: TimesRequest, oldest: int, newest: int, *, after_write: bool
) -> Deferred[TimesResponse]:
    """Run :func:`find_times`; fails with NoDatabaseError if the database fails or hangs.

    Args:
        after_write: first write all applied changes, with their times, to the database.
    """
    needed_revision = MAX_MAIN if after_write else 0
    now = database.times.doubted_after or database.times.now()
    find = partial(find_times, request=request, oldest=oldest, newest=newest, now=now)
    query = StorageQuery(find, needed_revision)
    return with_database(database, partial(database.ask_for_client, query))


def find_times(backend: Backend, request: TimesRequest, oldest: int, newest: int, now: int) -> TimesResponse:
    """Answer a request from the database. Blocks.

    Args:
        oldest, newest: the bounds of the revisions that can be read.
        now: the current second, or that in which later times were found; 0 if it is unknown.

    Raises:
        UndatedError: the revision at one of the seconds is unknown, although the history goes back that far.
    """
    if not isinstance(backend, TimedBackend):
        return TimesResponse(
            seconds=[0] * len(request.revisions), revisions=[0] * len(request.seconds), oldest_revision=oldest
        )
    # These revisions may be higher than newest, if changes were made in the meantime.
    *following, first_in_future = backend.first_after([*request.seconds, now + MAX_SKEW_S])
    if now and first_in_future and not all(0 < revision < first_in_future for revision in following):
        raise UndatedError(f"revision {first_in_future} was dated in the future; a clock is or was wrong")
    reached = [min(revision - 1, newest) if revision else newest for revision in following]
    undated = undated_in(backend.records(Bucket.META))
    asked = {oldest, *request.revisions, *reached}
    dated = [revision for revision in asked if 0 < revision <= newest and not range_of(undated, revision)]
    seconds = dict(zip(dated, backend.times(dated), strict=True))

    def is_known(revision: int, second: int) -> bool:
        """Whether this was the last revision of that second. Revision 1 is the empty store, which needs no time."""
        gap = range_of(undated, revision)
        if revision < oldest or gap is None:
            return revision >= oldest and (revision == 1 or seconds[revision] > 0)
        if not gap.is_over(second) and gap.first > max(oldest, 2):
            raise UndatedError(
                f"this member does not know if it was at revision {gap.first - 1} or a later one, up to {gap.last}; "
                "another member may know"
            )
        return gap.is_over(second)

    return TimesResponse(
        seconds=[seconds.get(revision, 0) for revision in request.revisions],
        revisions=[
            each if is_known(each, second) else 0 for each, second in zip(reached, request.seconds, strict=True)
        ],
        oldest_revision=oldest,
        oldest_second=seconds.get(oldest, 0),
    )
