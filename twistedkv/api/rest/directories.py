"""GET and DELETE of a directory: all keys with a prefix.

The entity tag of a directory stands for all keys below it, also those in its folders and on later pages. It depends
only on these keys, so it is the same on each member, and after a compaction.
"""

from dataclasses import dataclass
from functools import partial
from typing import Final

import orjson

from twistedkv.api.rest.conditions import NO_CONDITIONS, etag, precondition_failed
from twistedkv.api.rest.documents import Document, entry_of, text_member
from twistedkv.api.rest.exchange import Representation, RestExchange
from twistedkv.api.rest.problems import invalid, quoted
from twistedkv.api.rest.requests import RestRequest, page_target
from twistedkv.api.rest.revisions import RevisionResolver
from twistedkv.api.services.reader import MemoryRequest, ReadRunner
from twistedkv.keyspace.prefixes import PrefixOverlap, may_lack_slash, sample_ranges
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.methods import DELETE_RANGE, TXN
from twistedkv.pb.rpc_pb2 import Compare
from twistedkv.protocols.http import JSON, CompleteResponse, HeaderFields
from twistedkv.scheduling.slices import Steps
from twistedkv.storage.mvcc.chunks import pieces
from twistedkv.storage.mvcc.directories import DirectoryPage
from twistedkv.storage.mvcc.fetching import pairs_of
from twistedkv.storage.mvcc.store import Store

PAGE_BYTES: Final = 4 << 20  # A page ends with the entry that takes its keys and values above this size.

_HEAD_BYTES: Final = 1_000  # The approximate size of a response's head.


@dataclass(frozen=True, kw_only=True, slots=True)
class DirectoryHandler:
    """Answers the requests for directories."""

    store: Store
    reader: ReadRunner
    resolver: RevisionResolver

    def current_tag(self, request: RestRequest) -> str:
        """The directory's entity tag on this member now."""
        count, revision_sum = self.store.index.digest(*request.keys)
        return f"{count:x}-{revision_sum:x}"

    async def read(self, exchange: RestExchange, request: RestRequest) -> Representation:
        """Read one page of a directory. The response is 304 if the client already has this state."""
        call = await exchange.catch_up(request)
        revision = await self.resolver.revision(exchange, request)
        begin = partial(self._read, exchange, request, revision)
        return await exchange.wait_for(self.reader.read(call, self._ranges(request), begin))

    async def delete(self, exchange: RestExchange, request: RestRequest) -> CompleteResponse:
        """Delete all keys below a directory, at one revision."""
        if not request.is_recursive:
            raise invalid("This would delete all keys below a directory. Add ?recursive if you mean that.")
        key, range_end = request.keys
        delete = pb.DeleteRangeRequest(key=key, range_end=range_end)
        warning = prefix_warning(self.store, request.name)
        if request.conditions is NO_CONDITIONS:
            delete.message = request.message
            response = await exchange.ask(DELETE_RANGE, delete)
            return _deleted(response.deleted, response.header.revision, warning)
        await exchange.catch_up(request)
        request.conditions.check_change(self.current_tag(request))
        # A key that is deleted in the meantime does not fail this comparison. That loses nothing that the client has
        # not seen.
        none_is_newer = Compare(
            key=key, range_end=range_end, target=Compare.MOD, result=Compare.LESS, mod_revision=self.store.revision + 1
        )
        txn = pb.TxnRequest(compare=[none_is_newer], success=[pb.RequestOp(request_delete_range=delete)])
        txn.message = request.message
        outcome = await exchange.ask(TXN, txn)
        if not outcome.succeeded:
            raise precondition_failed(self.current_tag(request))
        return _deleted(outcome.responses[0].response_delete_range.deleted, outcome.header.revision, warning)

    def _ranges(self, request: RestRequest) -> list[pb.RangeRequest]:
        """The ranges to check before a read: one for the permission, and one that needs about the page's memory."""
        key, range_end = request.keys
        start, limit = max(key, request.name + request.start), request.limit
        size = self.store.index.estimate_size(start, range_end, limit)
        size_bytes = size.key_bytes + size.value_bytes
        if size_bytes > PAGE_BYTES:
            limit = 1 + size.keys * PAGE_BYTES // size_bytes
        return [
            pb.RangeRequest(key=key, range_end=range_end, count_only=True),
            pb.RangeRequest(key=start, range_end=range_end, limit=limit),
        ]

    def _read(self, exchange: RestExchange, request: RestRequest, asked_revision: int) -> Steps[Representation]:
        store = self.store
        revision = asked_revision or store.revision
        store.check_readable(revision)
        tag = f"r{revision}" if asked_revision else self.current_tag(request)
        request.conditions.check_match(tag)
        fields = [etag(tag), (b"KV-Revision", b"%d" % revision)]
        if request.conditions.is_known(tag):
            return Representation(tag, CompleteResponse(304, HeaderFields(fields), b""))
        page = DirectoryPage(request.name, request.is_recursive, request.limit, PAGE_BYTES)
        yield from page.read(store, revision, request.name + request.start)
        if page.next_start is not None:
            target = page_target(request, revision, page.next_start.removeprefix(request.name))
            fields.append((b"Link", f'<{target}>; rel="next"'.encode("ascii")))
        parts = yield from self._encode(page)
        exchange.held_bytes = sum(map(len, parts))
        return Representation(tag, CompleteResponse(200, HeaderFields([*JSON.pairs, *fields]), b"", parts=parts))

    def _encode(self, page: DirectoryPage) -> Steps[list[bytes]]:
        parts = [b'{"keys":[']
        size_bytes = 0
        for number, piece in enumerate(pieces([page.keys], self.store.slice, with_values=True)):
            if number:
                yield
                parts.append(b",")
            entries = [entry_of(KeyValue.FromString(pair)) for pair in (yield from pairs_of(piece))]
            parts.append(orjson.dumps(entries)[1:-1])
            size_bytes += len(parts[-1])
            yield MemoryRequest(size_bytes + _HEAD_BYTES)  # Escapes make JSON up to six times as long as the values.
        folders = orjson.dumps([text_member("prefix", folder) for folder in page.folders])
        parts.append(b'],"folders":%b,"more":%b}\n' % (folders, orjson.dumps(page.next_start is not None)))
        return parts


def prefix_warning(store: Store, prefix: bytes) -> Document:
    """The JSON field ``warning`` for the response to a deletion, or an empty object if no warning is needed.

    It warns if the prefix has no final slash, and therefore also matches keys outside the folder of that name.

    The warning names no key, because the user may not be allowed to read.
    """
    if not may_lack_slash(prefix):
        return {}
    overlap = PrefixOverlap(prefix)
    for start, end in sample_ranges(prefix):
        overlap.add(key for chunk in store.index.span(start, end, 1) for key in chunk.keys)
    if overlap.unintended is None:
        return {}
    folder = quoted(prefix + b"/")
    return {"warning": f"The prefix {quoted(prefix)} has no final slash, so it also deleted keys outside {folder}."}


def _deleted(count: int, revision: int, warning: Document) -> CompleteResponse:
    body = orjson.dumps({"deleted": count, **warning}, option=orjson.OPT_APPEND_NEWLINE)
    return CompleteResponse(200, HeaderFields([*JSON.pairs, (b"KV-Revision", b"%d" % revision)]), body)
