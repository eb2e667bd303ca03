"""The part of the contract about cost: a call for a few rows must not read the whole database."""

from collections.abc import Callable
from math import inf
from time import perf_counter

from twistedkv.storage.backend import FROM_KEY, Batch, PagedBackend, RevisionTime, TimedBackend, pack
from twistedkv.storage.contract.case import EVERYTHING, BackendCase, put

_FEW, _MANY = 600, 30_000  # The numbers of rows in the small and in the large database.
# The work must grow by less than this factor. It is far from both 1 and _MANY / _FEW, so that a busy machine does not
# matter.
_ALLOWED = 8
_TRIES = 7  # Each call is measured this many times, and the cheapest try counts.
# A call that seems too expensive gets up to this many rounds of tries. All steps of the compaction must lie within _FEW
# rows.
_ROUNDS = 3


class CostContract(BackendCase):
    """Tests that the work of a call depends on the size of its result, and not on the size of the database."""

    def work(self) -> float:
        """A number that grows with the backend's work. If the database counts the rows that it reads, return that."""
        return perf_counter() * 10_000

    def test_small_calls_do_not_read_everything(self) -> None:
        """A key, a page, a step of a compaction and a few times cost about the same with 50 times as many rows."""
        backend = self.backend
        calls: dict[str, Callable[[int], object]] = {
            "range_at": lambda _: backend.range_at(b"00007", None, EVERYTHING),
            "scan": lambda _: backend.scan(pack(100), EVERYTHING, 20),
            "rows": lambda _: backend.rows([pack(400), pack(500)]),
            "surviving": lambda _: backend.surviving(pack(300), EVERYTHING, _FEW, 20),
            "compact": lambda step: backend.compact(_FEW, pack(20 * step), 20),
        }
        if isinstance(backend, PagedBackend):
            calls["keys_at"] = lambda _: backend.keys_at(b"00100", FROM_KEY, EVERYTHING, 20)
        if isinstance(backend, TimedBackend):
            calls["times"] = lambda _: backend.times([400, 450, 500])
            calls["first_after"] = lambda _: backend.first_after([400, 450, 500])
        self._fill(1, _FEW)
        before = {name: self._least_work(call, 0) for name, call in calls.items()}
        self._fill(_FEW + 1, _MANY)
        growth = dict.fromkeys(calls, inf)
        for first_step in range(_TRIES, _TRIES * (_ROUNDS + 1), _TRIES):
            for name, call in calls.items():
                if growth[name] >= _ALLOWED:
                    growth[name] = self._least_work(call, first_step) / before[name]
        for name, times in growth.items():
            reason = f"it took {times:.0f} times the work with {_MANY // _FEW} times the rows"
            self.assert_promise(times < _ALLOWED, f"{name}() must not read the whole database for a few rows", reason)

    def _fill(self, first: int, last: int) -> None:
        rows = [put(main, b"%05d" % (main // 2)) for main in range(first, last + 1)]
        times = [RevisionTime(main, main) for main in range(first, last + 1, 3)]
        self.backend.write(Batch(rows, times=times))
        self.backend.range_at(b"00000", None, EVERYTHING)  # A backend may update its index only now.

    def _least_work(self, call: Callable[[int], object], first_step: int) -> float:
        spent = []
        for step in range(first_step, first_step + _TRIES):
            start = self.work()
            call(step)
            spent.append(self.work() - start)
        return min(spent) + 1
