"""The time and the memory that a start and a small compaction take with many keys."""

from array import array
from contextlib import closing
from functools import cached_property
from random import Random

from bench.large.dataset import DataSet, Row
from bench.large.deployment import MYSQL, POSTGRESQL, SQLITE
from tests.support.load.manykeys import PUTS_PER_TXN, check_keys, key_of, load_keys, value_of
from twistedkv.app.data.urls import open_backend
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.storage.backend import Batch, Bucket, RevisionRow, pack
from twistedkv.storage.mvcc.store import META_REVISION

_ROWS_PER_BATCH = 100_000
# A start fails above these times. They are about four times those on MariaDB, because machines differ that much.
_MILLION_S = 70
_TEN_MILLION_S = 220


class Million(DataSet):
    """A million keys with values of 256 bytes, written in transactions of 100 puts."""

    name = "million"

    @cached_property
    def keys(self) -> int:
        """The number of keys. The first use writes them."""
        load_keys(self.leader, self.scaled(1_000_000))
        return self.scaled(1_000_000)

    def compaction(self) -> None:
        """Measure a compaction after one key in a thousand has changed since the previous one."""
        keys = self.keys
        revision = self.call(pb.RangeRequest(key=key_of(0))).header.revision
        self.call(pb.CompactionRequest(revision=revision, physical=True))
        changed = Random(0).sample(range(keys), self.scaled(1_000))
        self.load(pb.PutRequest(key=key_of(number), value=value_of(number)) for number in changed)
        self.measure_compaction(key_of(0))

    def killed(self) -> None:
        """The member is killed right after the last write, so its database is behind, and it replays its log."""
        self._measure_start(self.keys, kill=True)

    def stopped(self) -> None:
        self._measure_start(self.keys, kill=False)

    def _measure_start(self, keys: int, *, kill: bool) -> None:
        self.deployment.stop(self.leader, kill=kill)
        with self.measuring(starting=self.leader):
            pass
        check_keys(self.leader, keys)

    rows = (
        Row("million-killed", "1,000,000 keys, after SIGKILL", killed, usual_servers=(), max_s=_MILLION_S),
        Row("million-compaction", "1,000,000 keys, 1,000 changes: compaction", compaction, usual_servers=()),
        Row("million-stopped", "1,000,000 keys, after SIGTERM", stopped, usual_servers=(), max_s=_MILLION_S),
    )


class TenMillion(Million):
    """Ten million such keys in random order, written directly to the database. The cache is off."""

    name = "ten-million"
    servers = (SQLITE, POSTGRESQL, MYSQL)
    cache_bytes = 0

    def start(self) -> None:
        numbers = array("I", range(self.scaled(10_000_000)))
        Random(0).shuffle(numbers)
        self.deployment.stop(self.leader)
        with closing(open_backend(self.deployment.storages[self.leader])) as backend:
            backend.open()
            for first in range(0, len(numbers), _ROWS_PER_BATCH):
                batch = Batch()
                for at, number in enumerate(numbers[first : first + _ROWS_PER_BATCH], first):
                    main, sub = 2 + at // PUTS_PER_TXN, at % PUTS_PER_TXN  # an empty store has revision 1
                    batch.rows.append(RevisionRow(pack(main, sub), key_of(number), main, 1, 0, value_of(number), False))
                batch.records[Bucket.META, META_REVISION] = b"%d" % main
                backend.write(batch)
            backend.sync()
        self._measure_start(len(numbers), kill=False)

    rows = (
        Row(
            "ten-start",
            "10,000,000 keys, no cache",
            start,
            usual_servers=(),
            max_s=_TEN_MILLION_S,
            max_bytes=2_500_000_000,
        ),
    )
