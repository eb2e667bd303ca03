"""The store compared with a simple model, by random requests."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.support.storage.kvmodel import Model
from tests.support.storage.requests import Request, Requests, next_page
from tests.support.storage.steps import TINY
from tests.unit.storage.world import LEASES, World, answer_of, outcome, passes_check
from twistedkv.errors import KVError
from twistedkv.pb.rpc_pb2 import (
    RangeRequest,
    RangeResponse,
    TxnRequest,
)
from twistedkv.scheduling.slices import SLICE
from twistedkv.state.responses import ApplyResult
from twistedkv.storage.backend import pack
from twistedkv.storage.mvcc import fetching


class StoreAgainstModelTests(SynchronousTestCase):
    """All rules together: the store's responses equal the model's byte by byte, for any sequence of requests."""

    @examples(40)
    @given(seed=st.integers(0, 1 << 32), length=st.integers(1, 120))
    def test_random_requests(self, seed: int, length: int) -> None:
        """Random requests get the model's responses, with evictions, flushes, compactions and restarts in between."""
        dice = Random(seed)
        requests = Requests(dice)
        world, model = World(dice.choice((TINY, SLICE))), Model(LEASES)
        self.patch(fetching, "PAGE_KEYS", dice.choice((1, 2, 100)))
        for _ in range(length):
            requests.revision = model.revision
            request = requests.any()
            if isinstance(request, TxnRequest) and not passes_check(request):
                continue
            expected = outcome(lambda asked: answer_of(model, asked), request)
            self.assertEqual(outcome(world.send, request), expected, request)
            self.assertFalse(world.store.changed)
            match dice.randint(0, 11):
                case 0:
                    world.flush()
                case 1:
                    world.compact_rows()
                case 2:
                    world.restart(dice.choice((0, 300, 1 << 20)))
        self.assert_same_state(world, model)

    @examples(30)
    @given(seed=st.integers(0, 1 << 32))
    def test_pages_between_writes(self, seed: int) -> None:
        """Each page of any range gets the model's response, with the count, while the keys change."""
        dice = Random(seed)
        requests = Requests(dice)
        world, model = World(dice.choice((TINY, SLICE))), Model(LEASES)

        def send(request: Request) -> ApplyResult | type[KVError]:
            expected = outcome(lambda asked: answer_of(model, asked), request)
            self.assertEqual(outcome(world.send, request), expected, request)
            return expected

        for _ in range(20):
            request = requests.range()
            request.limit, request.count_only = dice.choice((1, 1, 2)), False
            for _ in range(6):
                for _ in range(dice.choice((0, 1, 3))):
                    send(dice.choice((requests.put, requests.put, requests.delete))())
                result = send(request)
                page = RangeResponse.FromString(result.body) if isinstance(result, ApplyResult) else RangeResponse()
                if not page.more:
                    break
                page.header.revision = model.revision
                request = next_page(request, page)
            requests.revision = model.revision

    def assert_same_state(self, world: World, model: Model) -> None:
        """Assert that live pairs, lease attachments and the remaining history are equal."""
        live = model.live(model.revision)
        everything = RangeRequest(key=b"\0", range_end=b"\0")
        self.assertEqual(outcome(world.send, everything), answer_of(model, everything))
        for lease in LEASES:
            attached = {key for key, pair in live.items() if pair.lease == lease}
            self.assertEqual(world.lessor.keys(lease), attached)
        world.flush()
        last = pack(model.revision + 1) - 1
        written = {row.revision: row.key for row in world.backend.scan(pack(model.compacted + 1), last, 10_000)}
        newer = [change for change in model.changes if change.main > model.compacted]
        self.assertEqual(written, {pack(change.main, change.sub): change.key for change in newer})
