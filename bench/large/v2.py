"""A large tree of the v2 API."""

from functools import cached_property
from random import Random

import orjson

from bench.connections import HttpLoad
from bench.large.client import expect
from bench.large.dataset import DataSet, Row
from bench.longpolls import set_request, text_of

_CONNECTIONS = 100
_TREE = "/v2/keys/tree?recursive=true"


class Tree(DataSet):
    """100,000 keys with values of 256 bytes, in 100 directories."""

    name = "v2"
    needs_v2 = True

    @cached_property
    def values(self) -> dict[str, str]:
        """The value of each key. The first use writes them."""
        dice = Random(0)
        values = {f"/tree/{each % 100}/{each}": text_of(dice, 256).decode() for each in range(self.scaled(100_000))}
        requests = (set_request(self.leader.address, key[1:].encode(), value.encode()) for key, value in values.items())
        with self.connections("http/1.1") as connections:
            for _ in range(_CONNECTIONS):
                connections.add(HttpLoad(requests, 1, lambda _: None))
            connections.run_until(lambda: not connections.in_flight)
        self.deployment.settle(writes=True)
        return values

    def get(self) -> None:
        expected = self.values
        with self.measuring():
            answer = self.deployment.http(self.leader, "GET", _TREE)
        directories = orjson.loads(answer)["node"]["nodes"]
        expect("keys", {node["key"]: node["value"] for each in directories for node in each["nodes"]}, expected)

    def delete(self) -> None:
        first_key = next(iter(self.values))
        with self.measuring(writes=True):
            answer = self.deployment.http(self.leader, "DELETE", _TREE)
        expect("the deleted directory", orjson.loads(answer)["node"]["key"], first_key.rsplit("/", 2)[0])
        expect(
            "the rest", orjson.loads(self.deployment.http(self.leader, "GET", "/v2/keys/"))["node"].get("nodes"), None
        )

    rows = (
        Row("v2-get", "v2: get 100,000 keys", get),
        Row("v2-delete", "v2: delete 100,000 keys", delete),
    )
