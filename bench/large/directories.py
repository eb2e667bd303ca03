"""Directories of the HTTP API with a million keys, and small ones that give the same answers."""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import cached_property
from http import HTTPStatus
from http.client import HTTPResponse, HTTPSConnection
from random import Random
from typing import ClassVar, NamedTuple

import orjson

from bench.large.client import expect
from bench.large.dataset import DataSet, Row, in_transactions, range_of
from bench.large.deployment import OURS
from bench.longpolls import text_of
from twistedkv.api.rest.requests import DEFAULT_LIMIT
from twistedkv.pb import rpc_pb2 as pb

_PREFIX = "big/"
_PATH = f"/kv/{_PREFIX}"
_VALUE = text_of(Random(0), 256)
_PUTS_PER_TXN = 500
_TIMES = 100  # A single page is too quick to be measured.
_FOLDERS = 1_000


class _Page(NamedTuple):
    """A response with a page of a directory. It is only parsed after the measurement."""

    body: bytes
    tag: str
    next_target: str  # empty on the last page

    @classmethod
    def read(cls, response: HTTPResponse) -> _Page:
        body = response.read()
        expect(f"the status of {body[:200]!r}", response.status, HTTPStatus.OK)
        link = response.getheader("Link", "")
        return cls(body, response.getheader("ETag", ""), link.partition(">")[0].removeprefix("<"))

    @property
    def names(self) -> list[str]:
        """Of its keys, and then of its folders."""
        document = orjson.loads(self.body)
        expect("other values", {each["value"] for each in document["keys"]} - {_VALUE.decode()}, set())
        return [each["key"] for each in document["keys"]] + [each["prefix"] for each in document["folders"]]


class _Directory(DataSet):
    """One directory whose keys have values of 256 bytes. Each subclass defines ``all_keys`` and ``entries``."""

    servers = OURS
    keys: ClassVar[int] = 1_000_000

    @property
    def all_keys(self) -> list[str]:
        """In order."""
        raise NotImplementedError

    @property
    def entries(self) -> list[str]:
        """The names of the keys and folders that are directly in the directory, in order."""
        raise NotImplementedError

    @cached_property
    def old_revision(self) -> int:
        """A revision that has all keys, and is not the current one. The first use writes the keys."""
        with self.connections() as connections:
            connections.write(in_transactions(((key.encode(), _VALUE, 0) for key in self.all_keys), _PUTS_PER_TXN), 4)
        return self.load([pb.PutRequest(key=b"later")])[0] - 1

    def first_page(self) -> None:
        self._measure_page(_PATH, self.entries)

    def old_page(self) -> None:
        """A later page is always read at the revision of the first."""
        entries = self.entries
        later = entries[max(len(entries) - DEFAULT_LIMIT, 0) // 2 :]
        self._measure_page(f"{_PATH}?rev={self.old_revision}&start={later[0].removeprefix(_PREFIX)}", later)

    def everything(self) -> None:
        """The store changes after the first page, as a store in use does."""
        with self._connection() as connection, self.measuring(writes=True):
            pages = [_get(connection, f"{_PATH}?recursive")]
            self.call(pb.PutRequest(key=b"later"))
            while pages[-1].next_target:
                pages.append(_get(connection, pages[-1].next_target))
        expect("keys", [name for page in pages for name in page.names], self.all_keys)

    def poll(self) -> None:
        """The last key changes, which is on no page that the poll gets."""
        change = pb.PutRequest(key=self.all_keys[-1].encode(), value=_VALUE)
        with self._connection() as connection:
            pages = [_get(connection, _PATH)]
            with self.measuring(writes=True):
                for _ in range(_TIMES):
                    connection.request("GET", f"{_PATH}?wait=60s", headers={"If-None-Match": pages[-1].tag})
                    self.call(change)
                    pages.append(_Page.read(connection.getresponse()))
        expect("different tags", len({page.tag for page in pages}), len(pages))
        _check(pages[-1], self.entries)

    def delete(self) -> None:
        keys = self.all_keys
        with self._connection() as connection:
            connection.request("GET", f"{_PATH}?recursive", headers={"Accept": "text/event-stream"})
            stream = connection.getresponse()
            pieces = [stream.read1()]  # the event "ready"
            with self.measuring(writes=True):
                answer = self.deployment.http(self.leader, "DELETE", f"{_PATH}?recursive")
                while keys[-1].encode() not in b"".join(pieces[-2:]) or not pieces[-1].endswith(b"\n\n"):
                    pieces.append(stream.read1())
                    expect("the stream goes on", bool(pieces[-1]), True)
        expect("the answer", orjson.loads(answer), {"deleted": len(keys)})
        events = b"".join(pieces).split(b"\nevent: delete\ndata: ")[1:]
        expect("deleted keys", [orjson.loads(each.partition(b"\n")[0])["key"] for each in events], keys)
        expect("count", self.call(range_of(_PREFIX.encode(), count_only=True)).count, 0)

    def _measure_page(self, target: str, entries: Sequence[str]) -> None:
        with self._connection() as connection, self.measuring():
            pages = [_get(connection, target) for _ in range(_TIMES)]
        expect("different answers", len(set(pages)), 1)
        _check(pages[0], entries)

    def _connection(self) -> AbstractContextManager[HTTPSConnection]:
        """A connection to the member, once that has all keys."""
        expect("the keys are written", self.old_revision > 0, True)
        return self.deployment.http_connection(self.leader)

    page_rows = (
        Row("page", "the first page, 100 times", first_page),
        Row("old-page", "a page at an old revision, 100 times", old_page),
        Row("poll", "100 changes to a long poll", poll),
    )
    whole_rows = (
        Row("list", "all keys, page by page", everything),
        Row("delete", "delete all, with a stream of events", delete),
    )


def _named(rows: Sequence[Row], name: str, title: str) -> tuple[Row, ...]:
    return tuple(replace(row, name=f"{name}-{row.name}", title=f"{title}: {row.title}") for row in rows)


class Flat(_Directory):
    """All keys are directly in the directory."""

    name = "flat"
    rows = _named((*_Directory.page_rows, *_Directory.whole_rows), name, "1,000,000 keys")

    @cached_property
    def all_keys(self) -> list[str]:
        return [f"{_PREFIX}{number:08}" for number in range(max(self.scaled(self.keys), 2 * DEFAULT_LIMIT))]

    @property
    def entries(self) -> list[str]:
        return self.all_keys


class SmallFlat(Flat):
    """Just enough keys for a full page and another one."""

    name = "flat-small"
    keys = 2 * DEFAULT_LIMIT
    rows = _named(_Directory.page_rows, name, "2,000 keys")


class Folders(_Directory):
    """The keys are in 1,000 folders."""

    name = "folders"
    rows = _named((*_Directory.page_rows, *_Directory.whole_rows), name, "1,000 folders of 1,000 keys")

    @cached_property
    def all_keys(self) -> list[str]:
        numbers = range(self.scaled(self.keys // _FOLDERS))
        return [f"{folder}{number:04}" for folder in self.entries for number in numbers]

    @property
    def entries(self) -> list[str]:
        return [f"{_PREFIX}{number:04}/" for number in range(_FOLDERS)]


class SmallFolders(Folders):
    """Each folder has one key."""

    name = "folders-small"
    keys = _FOLDERS
    rows = _named(_Directory.page_rows, name, "1,000 folders of one key")


def _get(connection: HTTPSConnection, target: str) -> _Page:
    connection.request("GET", target)
    return _Page.read(connection.getresponse())


def _check(page: _Page, entries: Sequence[str]) -> None:
    """Check that a page has the first of these entries."""
    expect("entries", page.names, entries[:DEFAULT_LIMIT])
    expect("there is another page", bool(page.next_target), len(entries) > DEFAULT_LIMIT)
