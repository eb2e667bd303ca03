"""Many small keys, on one member and on three."""

from base64 import b64decode
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import cached_property
from random import Random

import orjson

from bench.large.catchup import leave_behind, measure_catch_up_under_writes
from bench.large.client import expect
from bench.large.dataset import SMALL_VALUE_BYTES, DataSet, Row, in_transactions, range_of, small_value_of, value_of
from bench.large.deployment import SQLITE
from bench.large.history import measure_snapshot
from tests.support.clients.v3 import to_json
from tests.support.servers.launchers.cluster import until
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import Event, KeyValue

PREFIX = b"/registry/pods/"
_PUTS_PER_TXN = 500
_PAGE = 500  # Kubernetes lists with this page size.
_NEWEST = {"limit": 10, "sort_target": pb.RangeRequest.MOD, "sort_order": pb.RangeRequest.DESCEND}
_LEASE = 1


def key_of(number: int) -> bytes:
    """The key with this number. Keys sort like their numbers."""
    return b"%bnamespace-%05d/pod-%08d" % (PREFIX, number // 1000, number)


class Keys(DataSet):
    """Small values, written in random order. The first 300,000 keys get deleted, and the last 100,000 have a lease."""

    name = "keys"
    keys = 500_000

    @cached_property
    def live(self) -> range:
        """The numbers of the keys that exist. The first use writes them."""
        return self._write(self.load)

    def load_keys(self) -> None:
        self.live = self._write(self.measure_writes)
        self._check_count()

    def _write(self, write: Callable[[Iterable[pb.TxnRequest]], object]) -> range:
        numbers = range(self.scaled(self.keys))
        self.call(pb.LeaseGrantRequest(ID=_LEASE, TTL=86_400))
        self.modified = Random(0).sample(numbers[: -self.scaled(100_000)], _NEWEST["limit"])  # oldest first
        first_leased = len(numbers) - self.scaled(100_000)
        shuffled = Random(0).sample(numbers, len(numbers))
        puts = ((key_of(each), small_value_of(each), _LEASE * (each >= first_leased)) for each in shuffled)
        write(in_transactions(puts, _PUTS_PER_TXN))
        self.load((pb.PutRequest(key=key_of(each), value=small_value_of(each)) for each in self.modified), 1)
        return numbers

    def newest(self) -> None:
        count = len(self.live)
        answer = self.measure_range(PREFIX, **_NEWEST)
        expect("count", answer.count, count)
        self.check(answer.kvs, self.modified[::-1])

    def keys_only(self) -> None:
        numbers = self.live
        self.check(self.measure_range(PREFIX, keys_only=True).kvs, numbers, keys_only=True)

    def gateway(self) -> None:
        numbers = self.live[: self.scaled(100_000)]
        request = to_json(pb.RangeRequest(key=key_of(numbers.start), range_end=key_of(numbers.stop)))
        with self.measuring():
            answer = self.deployment.http(self.leader, "POST", "/v3/kv/range", request)
        found = orjson.loads(answer)["kvs"]
        self.check([KeyValue(key=b64decode(each["key"]), value=b64decode(each["value"])) for each in found], numbers)

    def fan_out(self) -> None:
        watchers, value = self.scaled(5_000), value_of(0, 250_000)
        intact: list[bool] = []
        with self.connections() as connections:
            watches = [pb.WatchCreateRequest(key=b"large")] * watchers
            connections.watch(watches, lambda events: intact.extend(each.kv.value == value for each in events))
            with self.measuring(writes=True):
                connections.write([pb.PutRequest(key=b"large", value=value)], 1)
                connections.run_until(lambda: len(intact) >= watchers)
        expect("intact events", sum(intact), watchers)

    def delete(self) -> None:
        numbers = self.live[: self.scaled(300_000)]
        responses: list[Sequence[Event]] = []
        with self.connections() as connections:
            everything = range_of(PREFIX)
            connections.watch([pb.WatchCreateRequest(key=PREFIX, range_end=everything.range_end)], responses.append)
            with self.measuring(writes=True):
                connections.write([self._deletion()], 1)
                connections.run_until(lambda: sum(map(len, responses)) >= len(numbers))
        events = [each for response in responses for each in response]
        expect("kinds of events", {each.type for each in events}, {Event.DELETE})
        self.check([each.kv for each in events], numbers, keys_only=True)
        self._check_count()

    def page_before(self) -> None:
        self._measure_page(self._deleted_at - 1, range(self.scaled(self.keys)))

    def page_after(self) -> None:
        self._measure_page(self._deleted_at, self.live)

    def compaction_after_delete(self) -> None:
        assert self._deleted_at
        self.measure_compaction(key_of(self.live[0]))
        self._check_count()

    def revoke(self) -> None:
        self.live = self.live[: -self.scaled(100_000)]
        with self.measuring(writes=True):
            self.call(pb.LeaseRevokeRequest(ID=_LEASE))
        self._check_count()

    def grow(self) -> None:
        """The longest stall while the store grows shows the longest garbage collection."""
        numbers = range(self.scaled(3_000_000))
        puts = ((b"/small/%08d" % each, b"%016d" % each, 0) for each in numbers)
        with self.connections() as connections, self.measuring(writes=True):
            connections.write(in_transactions(puts, _PUTS_PER_TXN), 2)
        expect("count", self.call(range_of(b"/small/", count_only=True)).count, len(numbers))

    def check(self, pairs: Sequence[KeyValue], numbers: Sequence[int], *, keys_only: bool = False) -> None:
        """Check the number of pairs, and about a thousand of them."""
        expect("number of keys", len(pairs), len(numbers))
        for at in (*range(0, len(numbers), len(numbers) // 1000 + 1), -1):
            value = b"" if keys_only else small_value_of(numbers[at])
            expect("pair", (pairs[at].key, pairs[at].value), (key_of(numbers[at]), value))

    def _deletion(self) -> pb.DeleteRangeRequest:
        """The request that deletes the first keys, which count as deleted from now on."""
        self.live = range(self.scaled(300_000), self.live.stop)
        return pb.DeleteRangeRequest(key=key_of(0), range_end=key_of(self.live.start))

    @cached_property
    def _deleted_at(self) -> int:
        """The revision of the large delete. The first use makes it an old revision."""
        if self.live.start == 0:
            self.call(self._deletion())
        return self.load([pb.PutRequest(key=b"later")])[0] - 1

    def _measure_page(self, revision: int, numbers: range) -> None:
        answer = self.measure_range(PREFIX, revision=revision, limit=_PAGE)
        expect("count", answer.count, len(numbers))
        self.check(answer.kvs, numbers[:_PAGE])

    def _check_count(self) -> None:
        for member in self.deployment.members:
            expect(
                "count", self.deployment.client(member).call(range_of(PREFIX, count_only=True)).count, len(self.live)
            )

    rows = (
        Row("load", "load 500,000 keys, 500 in a transaction", load_keys),
        Row("newest", "the 10 last modified of 500,000 keys", newest),
        Row("keys-only", "keys only, of 500,000", keys_only),
        Row("gateway", "100,000 keys as JSON", gateway),
        Row("fan-out", "250 KB to 5,000 watchers", fan_out),
        Row("delete", "delete 300,000 watched keys", delete),
        Row("page-before", "a page at a revision before that", page_before),
        Row("page-after", "a page at an old revision after that", page_after),
        Row("compaction-deleted", "compaction after that", compaction_after_delete),
        Row("revoke", "revoke a lease of 100,000 keys", revoke),
        Row("grow", "write 3,000,000 keys", grow),
    )


class Cluster(Keys):
    """A million keys on three members. The requests go to the leader, and each member keeps a short lease alive."""

    name = "cluster"
    keys = 1_000_000
    members = 3

    def catch_up(self) -> None:
        deployment = self.deployment
        count = len(self.live)
        follower = leave_behind(self)
        revision = deployment.status(self.leader).header.revision
        with self.measuring(writes=True, starting=follower):
            until("the follower has caught up", lambda: deployment.status(follower).header.revision >= revision)
        expect("by snapshot", bool(deployment.metric(follower, "etcd_network_snapshot_receive_success")), True)
        expect("count", deployment.client(follower).call(range_of(PREFIX, count_only=True)).count, count)

    def catch_up_under_writes(self) -> None:
        count = len(self.live)
        measure_catch_up_under_writes(self)
        expect("count", self.call(range_of(PREFIX, count_only=True)).count, count)

    def everything(self) -> None:
        numbers = self.live
        self.check(self.measure_range(PREFIX).kvs, numbers)

    def three_at_once(self) -> None:
        numbers, client = self.live, self.deployment.client(self.leader)
        with self.measuring():
            calls = [client.begin(range_of(PREFIX, **fields)) for fields in (_NEWEST, {"keys_only": True}, {})]
            answers = [each.result() for each in calls]
        newest, keys, everything = map(pb.RangeResponse.FromString, answers)
        self.check(newest.kvs, self.modified[::-1])
        self.check(keys.kvs, numbers, keys_only=True)
        self.check(everything.kvs, numbers)

    def hash_kv(self) -> None:
        request = pb.HashKVRequest(revision=self.call(pb.RangeRequest(key=key_of(self.live[0]))).header.revision)
        with self.measuring():
            calls = [self.deployment.client(each).begin(request) for each in self.deployment.members]
            hashes = {pb.HashKVResponse.FromString(each.result()).hash for each in calls}
        expect("different hashes", len(hashes), 1)

    def snapshot(self) -> None:
        measure_snapshot(self, len(self.live) * SMALL_VALUE_BYTES)

    def compaction(self) -> None:
        self.measure_compaction(key_of(self.live[0]))

    _heavy = (
        Row("list", "list 1,000,000 keys", everything),
        Row("three", "three lists at once", three_at_once),
        Row("hash", "HashKV on each member", hash_kv, cpu_factor=10),
        Row("snapshot", "snapshot", snapshot, cpu_factor=2),
        *(
            replace(row, title=row.title.replace("500,000", "1,000,000"))
            for row in Keys.rows
            if row.name not in {"load", "compaction-deleted", "grow"}
        ),
        Row("compaction", "compaction", compaction),
    )
    rows = (
        Row("catch-up", "a follower catches up by snapshot", catch_up, cpu_factor=2),
        Row("catch-up-writes", "the same under 2,000 puts a second", catch_up_under_writes, cpu_factor=2),
        *(replace(row, name=f"cluster-{row.name}", usual_servers=(SQLITE,)) for row in _heavy),
    )
