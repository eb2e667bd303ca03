"""Who has made revisions and why: how that is packed into an :class:`~twistedkv.storage.backend.OriginRecord`.

A record is for consecutive revisions with the same message, so a message is deleted with its own revisions, and plain
puts of many users share a record. Its data is the JSON array ``[message, continues, [author, …]]``, compressed with
zlib. It has an author for each revision.
"""

import zlib
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, Protocol, runtime_checkable

import orjson

from twistedkv.storage.backend import MAX_MAIN, Backend, OriginRecord
from twistedkv.storage.optional import Exposes, method_of, optional

MAX_MESSAGE_BYTES: Final = 1_000
_RECORD_REVISIONS: Final = 1_000  # A record stays until the last of its revisions is compacted.

type RawOrigin = tuple[str, bytes, int]  # The fields of an Origin, as they are in a log entry.


class Origin(NamedTuple):
    """Who has made a revision and why. Each field may be empty."""

    author: str = ""
    message: str = ""
    continues: int = 0  # The first revision of the same change, if that has several transactions.


@runtime_checkable
class AuthoredBackend(Protocol):
    """A backend that also stores :attr:`Batch.origins`. Other backends keep no authors and messages.

    Its compactions also delete each record whose revisions have no rows left.
    """

    @optional(Exposes.ORIGINS)
    def scan_origins(self, first: int, last: int, limit: int) -> list[OriginRecord]:
        """Return up to ``limit`` records that end with a main revision from ``first`` to ``last``, ascending."""


class FindsOrigins(Protocol):
    """An :class:`AuthoredBackend` that finds the records of many revisions in one query."""

    @optional(Exposes.ORIGINS)
    def origins_at(self: AuthoredBackend, revisions: Sequence[int]) -> list[OriginRecord]:
        """Return the records that have these ascending main revisions. It may return others, too."""
        return list({each for revision in revisions for each in self.scan_origins(revision, MAX_MAIN, 1)})


def packed(origins: Iterable[tuple[int, RawOrigin]]) -> list[OriginRecord]:
    """The records for these ascending main revisions and their origins."""
    runs: list[tuple[int, bytes, int, list[str]]] = []
    following, end, reason, authors = 0, 0, (b"", 0), list[str]()
    for revision, (author, message, continues) in origins:
        if revision != following or revision == end or (message, continues) != reason:
            end, reason, authors = revision + _RECORD_REVISIONS, (message, continues), []
            runs.append((revision, message, continues, authors))
        authors.append(author)
        following = revision + 1
    records = []
    for first, message, continues, authors in runs:
        # Members of etcd and release 1.5.0 propose a message without checking it.
        text = message[:MAX_MESSAGE_BYTES].decode(errors="replace")
        data = zlib.compress(orjson.dumps([text, continues, authors]), level=1)
        records.append(OriginRecord(first + len(authors) - 1, first, data))
    return records


def find_origins(backend: Backend, revisions: Iterable[int]) -> dict[int, Origin]:
    """The origins of these main revisions, as far as they are known. Blocks."""
    wanted, found = set(revisions), {}
    if isinstance(backend, AuthoredBackend):
        for record in method_of(backend, FindsOrigins.origins_at)(sorted(wanted)):
            with suppress(zlib.error):  # The checksum is wrong.
                message, continues, authors = orjson.loads(zlib.decompress(record.data))
                for revision in wanted.intersection(range(record.first, record.last + 1)):
                    found[revision] = Origin(authors[revision - record.first], message, continues)
    return found
