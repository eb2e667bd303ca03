"""History.Changes and History.Authors, which only twistedkv has: who has changed some keys, when and why.

Both begin with the rows of keys that the caller may read, so they disclose nothing about other revisions.
"""

from dataclasses import dataclass
from functools import partial
from itertools import accumulate, groupby
from typing import Final

from twistedkv.api.services.history import find_times
from twistedkv.api.services.reader import ReadRunner
from twistedkv.errors import Code, RPCError
from twistedkv.pb.history_pb2 import AuthorsRequest, AuthorsResponse, ChangesRequest, ChangesResponse, TimesRequest
from twistedkv.pb.methods import AUTHORS, CHANGES
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.scheduling.slices import Steps
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.replies import ResponseHeaders, replying
from twistedkv.state.apply import Applier
from twistedkv.state.operations import check_range
from twistedkv.storage.backend import MAX_MAIN, Backend, last_of, main_of, pack
from twistedkv.storage.changes import FindsChanges
from twistedkv.storage.mvcc.fetching import StorageQuery
from twistedkv.storage.optional import method_of
from twistedkv.storage.origins import Origin, find_origins

MAX_AUTHORS: Final = 1000  # The maximum number of revisions in one Authors request.
PAGE_ROWS = 250  # One database query finds this many changes of keys, which takes about 10 ms.
PAGE_BYTES = 1 << 20  # A response ends with the key that reaches this size.


@dataclass(kw_only=True, eq=False)
class ChangesService:
    """Implements History.Changes and History.Authors."""

    applier: Applier
    headers: ResponseHeaders
    reader: ReadRunner
    reads: ReadIndexQueue

    def methods(self) -> list[ServerMethod]:
        """The methods of this service, for the method table."""
        return [ServerMethod(CHANGES, replying(self._changes)), ServerMethod(AUTHORS, replying(self._authors))]

    async def _changes(self, call: Call) -> bytes:
        request = ChangesRequest.FromString(call.message)
        last = request.position or (pack(request.before) - 1 if request.before else last_of(MAX_MAIN))
        keys = RangeRequest(key=request.key, range_end=request.range_end, count_only=True)
        return self._reply(await self._page(call, keys, 0, last))

    async def _authors(self, call: Call) -> bytes:
        request, response = AuthorsRequest.FromString(call.message), AuthorsResponse()
        if len(request.revisions) > MAX_AUTHORS:
            raise RPCError(Code.INVALID_ARGUMENT, f"twistedkv: ask for at most {MAX_AUTHORS} revisions at a time")
        wanted, key = set(request.revisions), RangeRequest(key=request.key, count_only=True)
        position = last_of(max(wanted, default=0))
        while position and not call.done:
            page = await self._page(call, key, min(wanted, default=0), position)
            found = [each for each in page.revisions if each.revision in wanted]
            response.authors.update({each.revision: each.author for each in found if each.author})
            response.messages.update({each.revision: each.message for each in found if each.message})
            position = page.position
        return self._reply(response)

    def _reply(self, response: AuthorsResponse | ChangesResponse) -> bytes:
        return self.headers.now() + response.SerializeToString()

    async def _page(self, call: Call, keys: RangeRequest, oldest: int, last: int) -> ChangesResponse:
        """The changes from a packed revision back to a main one, as far as compactions have left their rows."""
        store = self.applier.store
        check_range(keys)
        call.key_ranges = [keys]
        if main_of(last) > store.revision:
            await self.reads.until_readable()

        def read() -> Steps[ChangesResponse]:
            compacted, newest = max(store.compacted, 0), max(min(last, last_of(store.revision)), 0)
            first = pack(min(max(oldest, 0), MAX_MAIN))
            find = partial(_find, keys=keys, first=first, last=newest, with_authors=self.applier.records_authors)
            page: ChangesResponse = yield StorageQuery(find, main_of(newest))
            page.compacted = compacted
            return page

        return await self.reader.read(call, [keys], read)


def _find(backend: Backend, keys: RangeRequest, first: int, last: int, with_authors: bool) -> ChangesResponse:
    """Read the latest changes between two packed revisions. Blocks."""
    end = keys.range_end or keys.key + b"\0"
    found = method_of(backend, FindsChanges.latest_changes)(keys.key, end, first, last, PAGE_ROWS)
    sizes = accumulate((len(row.key) for row in found), initial=0)
    rows = [row for row, size_bytes in zip(found, sizes, strict=False) if size_bytes < PAGE_BYTES]
    is_complete = len(rows) == len(found) < PAGE_ROWS
    page = ChangesResponse(position=0 if is_complete else rows[-1].revision - 1)
    mains = sorted({main_of(row.revision) for row in rows}, reverse=True)
    seconds = find_times(backend, TimesRequest(revisions=mains), 1, main_of(last), 0).seconds
    origins = find_origins(backend, mains)
    for (main, some), second in zip(groupby(rows, lambda row: main_of(row.revision)), seconds, strict=True):
        author, message, continues = origins.get(main, Origin())
        page.revisions.add(
            revision=main,
            second=second,
            author=author if with_authors else "",
            message=message,
            continues=continues,
            keys=[{"key": row.key, "version": row.version} for row in some],
        )
    return page
