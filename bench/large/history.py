"""A long history of few keys."""

import hashlib
import struct
from functools import cached_property
from itertools import chain
from random import Random

import google_crc32c

from bench.large.client import expect
from bench.large.dataset import SMALL_VALUE_BYTES, DataSet, Row, in_transactions, range_of, small_value_of
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import Event, KeyValue

_HOT_KEY = b"/history/hot"
_QUIET_KEY = b"/quiet"
_OTHER_KEYS = 1_000
_OLD_READS = 1_000
_PUTS_PER_TXN = 100


def measure_snapshot(data: DataSet, least_bytes: int) -> None:
    """Measure a snapshot, and check its checksum and that it is not smaller than the values."""
    with data.measuring():
        *parts, checksum = data.deployment.client(data.leader).snapshot()
    digest = hashlib.sha256()
    for part in parts:
        digest.update(part)
    expect("checksum", checksum, digest.digest())
    expect("the snapshot has all values", sum(map(len, parts)) >= least_bytes, True)


def _key_of(number: int) -> bytes:
    return b"/history/%04d" % number


def _puts_of(number: int) -> list[tuple[bytes, bytes, int]]:
    return [(key, small_value_of(number), 0) for key in (_HOT_KEY, _key_of(number % _OTHER_KEYS))]


class History(DataSet):
    """500,000 transactions, each of which writes one hot key and one of 1,000 other keys: 1,000,000 revisions."""

    name = "history"

    @cached_property
    def written(self) -> list[tuple[int, int]]:
        """The revision and the number of each transaction, oldest first. The first use writes them."""
        puts = (put for number in range(self.scaled(500_000)) for put in _puts_of(number))
        self.load([pb.PutRequest(key=_QUIET_KEY)])
        revisions = self.load(in_transactions(puts, 2), 500)
        self.load([pb.PutRequest(key=_QUIET_KEY)])
        return sorted((revision, number) for number, revision in enumerate(revisions))

    def old_revision(self) -> None:
        chosen = Random(0).choices(self.written, k=_OLD_READS)
        requests = [pb.RangeRequest(key=_HOT_KEY, revision=revision) for revision, _ in chosen]
        with self.connections() as connections, self.measuring():
            answers = connections.call(requests, 16, lambda response: response.kvs)
        for answer, (revision, number) in zip(answers, chosen, strict=True):
            found = [(each.mod_revision, each.value) for each in answer]
            expect("an old value", found, [(revision, small_value_of(number))])

    def quiet_watch(self) -> None:
        """The key was written before all other changes, and again after them."""
        assert self.written
        events: list[Event] = []
        with self.connections() as connections, self.measuring():
            connections.watch([pb.WatchCreateRequest(key=_QUIET_KEY, start_revision=1)], events.extend)
            connections.run_until(lambda: len(events) >= 2)
        expect("events", [each.kv.version for each in events], [1, 2])

    def resume(self) -> None:
        """Each watcher has a key of its own, and most of these keys never change."""
        missed, watchers = self.written[-self.scaled(25_000) :], self.scaled(5_000)
        watches = [pb.WatchCreateRequest(key=_key_of(each), start_revision=missed[0][0]) for each in range(watchers)]
        expected = [(revision, _key_of(n % _OTHER_KEYS)) for revision, n in missed if n % _OTHER_KEYS < watchers]
        events: list[Event] = []
        with self.connections() as connections, self.measuring():
            connections.watch(Random(0).sample(watches, watchers), events.extend)
            connections.run_until(lambda: len(events) >= len(expected))
        expect("events", sorted((each.kv.mod_revision, each.kv.key) for each in events), expected)

    def hash_kv(self) -> None:
        expected = self._hash()
        with self.measuring():
            answer = self.call(pb.HashKVRequest())
        expect("hash", answer.hash, expected)

    def snapshot(self) -> None:
        rows = 2 * len(self.written)
        self.restart()
        measure_snapshot(self, rows * SMALL_VALUE_BYTES)

    def start(self) -> None:
        revision, _ = self.written[-1]
        before = self.call(range_of(b"/history/"))
        self.deployment.stop(self.leader)
        with self.measuring(starting=self.leader):
            pass
        after = self.call(range_of(b"/history/"))
        expect("revision and keys", (after.header.revision, list(after.kvs)), (revision + 1, list(before.kvs)))

    def compaction(self) -> None:
        self.measure_compaction(_key_of(self.written[0][1] % _OTHER_KEYS))

    def _hash(self) -> int:
        """Calculate the hash of the history. Source: etcd ``server/storage/mvcc/hash.go``."""
        crc = google_crc32c.value(b"key")
        pairs: dict[bytes, KeyValue] = {}
        quiet = [(_QUIET_KEY, b"", 0)]
        first, last = (self.written[0][0] - 1, quiet), (self.written[-1][0] + 1, quiet)
        for revision, puts in chain([first], ((each, _puts_of(number)) for each, number in self.written), [last]):
            for sub, (key, value, _) in enumerate(puts):
                if (pair := pairs.get(key)) is None:
                    pair = pairs[key] = KeyValue(key=key, create_revision=revision)
                pair.mod_revision, pair.version, pair.value = revision, pair.version + 1, value
                crc = google_crc32c.extend(crc, struct.pack(">qcq", revision, b"_", sub) + pair.SerializeToString())
        return crc

    rows = (
        Row("old-revision", "1,000 old revisions of a key with 500,000", old_revision),
        Row("quiet-watch", "a quiet key is watched from revision 1", quiet_watch),
        Row("resume", "5,000 watchers resume 50,000 back", resume),
        Row("hash", "1,000,000 revisions: HashKV", hash_kv, cpu_factor=10),
        Row("snapshot", "1,000,000 revisions: snapshot after a restart", snapshot, cpu_factor=2),
        Row("start", "1,000,000 revisions: start", start),
        Row("compaction", "1,000,000 revisions: compaction", compaction),
    )


class Rewrites(DataSet):
    """500,000 revisions of 1,000 keys, in transactions of 100 random keys."""

    name = "rewrites"

    def rewrite(self) -> None:
        dice, transactions = Random(0), self.scaled(5_000)
        numbers = (number for _ in range(transactions) for number in dice.sample(range(_OTHER_KEYS), _PUTS_PER_TXN))
        puts = ((_key_of(number), small_value_of(at), 0) for at, number in enumerate(numbers))
        self.measure_writes(in_transactions(puts, _PUTS_PER_TXN))
        versions = sum(each.version for each in self.call(range_of(b"/history/")).kvs)
        expect("versions", versions, transactions * _PUTS_PER_TXN)

    rows = (Row("rewrite", "500,000 revisions of 1,000 keys, 100 in a transaction", rewrite),)
