"""Reads of old revisions in SQLite, while all kinds of changes happen between their slices."""

from collections.abc import Iterator
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.support.selection import slow
from tests.support.storage.databases import OnSQLite, WithBackend
from tests.support.storage.kvmodel import Model
from tests.support.storage.requests import Request, next_page
from tests.support.storage.steps import TINY, finished
from tests.unit.storage.world import LEASES, World, answer_of, outcome, passes_check
from twistedkv.pb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
)
from twistedkv.state.responses import range_body
from twistedkv.storage.mvcc import recentrevisions
from twistedkv.storage.mvcc.fetching import RowsGoneError
from twistedkv.storage.mvcc.loading import load
from twistedkv.storage.sql import deletions

KEYS = sorted([b"%02d" % number for number in range(40)] + [b"10\0", b"2" * 3_000, b"\xff"])
ROUNDS = 250


class MixedTests(WithBackend, OnSQLite, SynchronousTestCase):
    """Each response equals that of the model."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(recentrevisions, "DELETED_RUNS", 25)
        self.patch(deletions, "TOMBSTONES_PER_STATEMENT", 4)
        self.world, self.model = World(), Model(LEASES)
        self.world.backend, self.store = self.backend, self.world.store
        self.store.index.limit_bytes = 300
        self.answered = 0

    def send(self, request: Request) -> None:
        expected = outcome(lambda asked: answer_of(self.model, asked), request)
        self.assertEqual(outcome(self.world.send, request), expected, request)

    def some_put(self, key: bytes) -> PutRequest:
        return PutRequest(key=key, value=b"%d" % self.model.revision, lease=self.dice.choice((0, *LEASES)))

    def some_bounds(self) -> dict[str, bytes]:
        key, end = sorted(self.dice.sample(KEYS, 2))
        return {"key": key, "range_end": self.dice.choice((b"", b"\0", end, end))}

    def some_range(self) -> RangeRequest:
        dice, newest = self.dice, self.model.revision
        return RangeRequest(
            **self.some_bounds(),
            revision=dice.randint(max(newest - 12, self.store.compacted, 1), newest),
            limit=dice.choice((0, 1, 3, 8)),
            count_only=dice.random() < 0.15,
            keys_only=dice.random() < 0.15,
            sort_order=dice.choice((0, 0, 0, RangeRequest.DESCEND)),
        )

    def change(self) -> None:
        dice, store = self.dice, self.store
        match dice.randrange(20):
            case 0:
                self.send(CompactionRequest(revision=store.revision - dice.randrange(min(10, store.revision))))
                self.world.compact_rows()
            case 1:  # a snapshot
                self.world.flush()
                store.restore(load(self.backend, 300, chunk_keys=4))
            case 2 | 3:  # the keys of a lease
                lease = self.world.lessor.get(dice.choice(LEASES))
                keys = sorted(lease.keys)
                finished(self.world.executor.delete_keys(set(keys)))
                for key in keys:
                    self.world.lessor.detach(lease.id, key)
                self.model.txn(
                    TxnRequest(success=[RequestOp(request_delete_range=DeleteRangeRequest(key=key)) for key in keys])
                )
            case 4 | 5 | 6:
                self.send(DeleteRangeRequest(**self.some_bounds(), prev_kv=True))
            case _:
                keys = dice.sample(KEYS, dice.choice((1, 2, 20)))
                operations = [RequestOp(request_put=self.some_put(key)) for key in keys]
                operations += [RequestOp(request_range=self.some_range()) for _ in range(2)]
                if dice.random() < 0.5:
                    operations.append(RequestOp(request_delete_range=DeleteRangeRequest(**self.some_bounds())))
                dice.shuffle(operations)
                if passes_check(TxnRequest(success=operations)):
                    self.send(TxnRequest(success=operations))

    def read_pages(self) -> Iterator[None]:
        """Read some pages of a range, and yield after each slice."""
        request = self.some_range()
        view = self.store.frozen([request]) if self.dice.random() < 0.3 else self.store
        while request.revision >= self.store.compacted:
            expected = answer_of(self.model, request).body
            steps, answer = range_body(view.range(request), request.keys_only, TINY), None
            try:
                while True:
                    query = steps.send(answer)
                    yield
                    if query:
                        self.world.flush()
                    answer = query and query.run(self.backend)
            except RowsGoneError:
                self.assertLess(request.revision, self.store.compacted)
                return
            except StopIteration as end:
                self.assertEqual(b"".join(end.value), expected, request)
            self.answered += 1
            page = RangeResponse.FromString(expected)
            if not page.more or request.sort_order:
                return
            request = next_page(request, page)

    def mix(self, seed: int) -> None:
        self.dice = Random(seed)
        readers = [self.read_pages() for _ in range(4)]
        for _ in range(ROUNDS):
            self.change()
            for number in self.dice.choices(range(len(readers)), k=20):
                try:
                    next(readers[number])
                except StopIteration:
                    readers[number] = self.read_pages()
        self.assertGreater(self.answered, ROUNDS)

    @slow
    def test_reads_among_changes(self) -> None:
        self.mix(seed=0)
