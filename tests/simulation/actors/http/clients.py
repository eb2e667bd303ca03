"""Clients that read and write by HTTP. Their operations join those of the gRPC clients in the same history."""

import json
from base64 import b64encode
from collections.abc import Sequence
from typing import Any

from tests.simulation.actors.clients import SimulatedClient
from tests.simulation.actors.http.connection import (
    HTTPActor,
    RefusedError,
    pair_of_entry,
    pairs_of_key,
    path_of,
    revision_of,
)
from tests.simulation.checks.history import Attempt
from tests.simulation.checks.linearizability import UNSEEN, OperationKind, Value
from tests.simulation.checks.truth import Violation
from tests.support.members.rest import Response
from twistedkv.errors import KVError


class HTTPClient(SimulatedClient, HTTPActor):
    """Makes the requests of a :class:`SimulatedClient` with the HTTP API."""

    def __init__(self, world: Any, name: str) -> None:
        super().__init__(world, name)
        self._tags: dict[bytes, str] = {}  # the ETag of the last value seen of each key

    def connect(self) -> Any:
        return self.line()

    # --- requests ------------------------------------------------------------------------------------

    async def _get(self, key: bytes) -> None:
        attempt = Attempt(self._history, OperationKind.GET, key, None, None)
        response = await self.http("GET", path_of(key), expected=(200, 404))
        pairs, revision = pairs_of_key(key, response), revision_of(response)
        self._tags[key] = response.etag
        attempt.answered(revision, changed=False, seen=self._seen(key, pairs))
        self._must_be(key, pairs, revision)

    async def _put(self, key: bytes) -> None:
        value = self._new_value()
        attempt = Attempt(self._history, OperationKind.PUT, key, value, None)
        response = await self._change(attempt, value, "PUT", path_of(key), expected=(200, 201))
        attempt.answered(revision_of(response), changed=True, seen=None if response.status == 201 else UNSEEN)
        self._written(key, value, response)

    async def _delete(self, key: bytes) -> None:
        attempt = Attempt(self._history, OperationKind.DELETE, key, None, None)
        response = await self._change(attempt, None, "DELETE", path_of(key), expected=(204, 404))
        revision, deleted = revision_of(response), response.status == 204
        attempt.answered(revision, changed=deleted, seen=UNSEEN if deleted else None)
        self._must_be(key, [], revision)
        if deleted:
            self._change_must_be(key, None, revision)

    async def _swap(self, key: bytes) -> None:
        """Values are unique, so a comparison of ETags is one of values."""
        expected, value = self._last.get(key), self._new_value()
        attempt = Attempt(self._history, OperationKind.SWAP, key, value, expected)
        condition = "If-None-Match: *" if expected is None else f"If-Match: {self._tags[key]}"
        response = await self._change(attempt, value, "PUT", path_of(key), condition, expected=(200, 201, 412))
        if response.status == 412:
            self._history.refused.add(value)
            seen = self._remember(key, response.headers.get("etag", '"0"'))
            attempt.answered(self._history.revision, changed=False, seen=seen, swapped=False)  # it tells no revision
        else:
            attempt.answered(revision_of(response), changed=True, seen=expected, swapped=True)
            self._written(key, value, response)

    async def _put_two(self, key: bytes) -> None:
        value, floor = self._new_value(), self._history.revision
        pair = (b"%b.one" % key, b"%b.two" % key)
        puts = [{"op": "put", "key": each.decode(), "value_base64": b64encode(value).decode()} for each in pair]
        response = await self.http("POST", "/txn", body=json.dumps({"then": puts}).encode(), expected=(200,))
        self._history.told(revision_of(response), floor, changed=True)
        for each in pair:
            self._change_must_be(each, value, revision_of(response))

    async def _list(self, _: bytes) -> None:
        """Read all keys in pages, each from any member. Only later pages may be compacted."""
        floor = self._history.revision
        response = await self.http("GET", f"/kv/?recursive&limit={self.random.choice([3, 100])}", expected=(200,))
        revision, entries = revision_of(response), response.json["keys"]
        self._history.told(revision, floor, changed=False)
        while "link" in response.headers:
            self.move_on()
            response = await self.http("GET", response.headers["link"][1:].partition(">")[0], expected=(200, 410))
            if response.status == 410:
                self._truth.check_compacted(self._name, revision)
                return
            self.world.note("next page", 0, self._name)
            entries += response.json["keys"]
        self._truth.check_listing(self._name, map(pair_of_entry, entries), revision)

    async def _look(self, key: bytes) -> None:
        """The HTTP API has no serializable reads."""
        await self._get(key)

    async def _look_back(self, key: bytes) -> None:
        """A revision that any client was told is not in the future on any member."""
        revision = self.random.randint(1, max(self._history.revision, 1))
        response = await self.http("GET", f"{path_of(key)}?rev={revision}", expected=(200, 404, 410))
        if response.status == 410:
            self._truth.check_compacted(self._name, revision)
        else:
            self._must_be(key, pairs_of_key(key, response), revision)

    async def _change(self, attempt: Attempt, value: Value, *request: str, expected: Sequence[int]) -> Response:
        try:
            return await self.http(*request, body=value or b"", expected=expected)
        except RefusedError:
            if value is not None:
                self._history.refused.add(value)
            raise
        except KVError:
            attempt.unknown()
            raise

    # --- values --------------------------------------------------------------------------------------

    def _written(self, key: bytes, value: bytes, response: Response) -> None:
        """Check the response to a PUT."""
        revision = revision_of(response)
        self._change_must_be(key, value, revision)
        before = self._truth.at(key, revision - 1)
        if (response.status == 201) != (before is None) or self._remember(key, response.etag) != value:
            raise Violation(f"{self._name} has replaced {before}, and was told {response}")

    def _remember(self, key: bytes, tag: str) -> Value:
        """Remember and return the value that an ETag stands for."""
        revision = int(tag.strip('"'))
        event = self._truth.at(key, revision)
        if revision != (event.revision if event else 0):
            raise Violation(f"{self._name} was told the ETag {tag}, which {key!r} has never had")
        self._tags[key] = tag
        value = self._last[key] = event.value if event else None
        return value
