"""Tests of the linearizability checker, with known histories and by comparison with a brute-force search."""

from collections.abc import Sequence
from itertools import chain, combinations, permutations
from math import inf

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.checks.linearizability import UNSEEN, Operation, OperationKind, Unseen, Value, effect, refusal

GET, PUT, DELETE, SWAP = OperationKind


def get(begun: int, ended: float, seen: Value | Unseen) -> Operation:
    return Operation(GET, begun, ended, seen=seen)


def put(begun: int, ended: float, value: bytes, seen: Value | Unseen = UNSEEN) -> Operation:
    return Operation(PUT, begun, ended, value, seen=seen)


def delete(begun: int, ended: float, seen: Value | Unseen = UNSEEN) -> Operation:
    return Operation(DELETE, begun, ended, seen=seen)


def swap(begun: int, ended: float, expected: Value, value: bytes, swapped: bool | None) -> Operation:
    return Operation(SWAP, begun, ended, value, expected, swapped=swapped)


class LinearizabilityTests(SynchronousTestCase):
    def good(self, *operations: Operation) -> None:
        self.assertIsNone(refusal(operations))

    def bad(self, *operations: Operation) -> None:
        self.assertIsNotNone(refusal(operations))

    def test_what_follows_each_other(self) -> None:
        """A read returns the last write that completed before it started."""
        self.good(get(1, 2, None), put(3, 4, b"a"), get(5, 6, b"a"), delete(7, 8, b"a"), get(9, 10, None))
        self.bad(put(1, 2, b"a"), put(3, 4, b"b"), get(5, 6, b"a"))
        self.bad(put(1, 2, b"a"), get(3, 4, None))
        self.bad(put(1, 2, b"a"), delete(3, 4), get(5, 6, b"a"))

    def test_reads_at_the_same_time_as_a_write(self) -> None:
        """A read may return a concurrent write or not, but later reads must not return an older value."""
        self.good(put(1, 10, b"a"), get(2, 3, None), get(4, 5, b"a"))
        self.bad(put(1, 10, b"a"), get(2, 3, b"a"), get(4, 5, None))
        self.good(put(1, 10, b"a"), get(2, 5, b"a"), get(3, 6, None))

    def test_nobody_reads_what_was_not_written(self) -> None:
        """A read cannot return a value that was never written, or that is written only later."""
        self.bad(get(1, 2, b"a"))
        self.bad(get(1, 2, b"a"), put(3, 4, b"a"))

    def test_lost_updates(self) -> None:
        """Two writes cannot both have replaced the same value."""
        self.bad(put(1, 2, b"a"), swap(3, 6, b"a", b"b", True), swap(4, 7, b"a", b"c", True))
        self.good(put(1, 2, b"a"), swap(3, 6, b"a", b"b", True), swap(4, 7, b"a", b"c", False))
        self.bad(put(1, 2, b"a"), swap(3, 4, b"a", b"b", False))
        self.bad(put(1, 2, b"a", None), put(3, 4, b"b", None))

    def test_a_write_without_an_answer_may_have_happened(self) -> None:
        """A write without an answer may take effect late or never, but once its value was read, the value remains."""
        self.good(put(1, inf, b"a"), get(2, 3, None), get(4, 5, None))
        self.good(put(1, inf, b"a"), get(2, 3, None), get(4, 5, b"a"))
        self.bad(put(1, inf, b"a"), get(2, 3, b"a"), get(4, 5, None))
        self.good(put(1, 2, b"a"), delete(3, inf), get(4, 5, b"a"), get(6, 7, None))
        self.bad(put(1, 2, b"a"), delete(3, inf), get(4, 5, None), get(6, 7, b"a"))

    def test_a_write_without_an_answer_happens_once(self) -> None:
        """The value of a write without an answer does not reappear after it was replaced."""
        self.bad(put(1, inf, b"a"), get(2, 3, b"a"), put(4, 5, b"b"), get(6, 7, b"b"), get(8, 9, b"a"))

    def test_a_swap_without_an_answer_needs_the_expected_value(self) -> None:
        """A swap without an answer can take effect only if the key has the expected value."""
        self.good(swap(1, inf, None, b"a", None), get(2, 3, b"a"))
        self.bad(put(1, 2, b"x"), swap(3, inf, None, b"a", None), get(4, 5, b"a"))
        self.good(put(1, 2, b"x"), swap(3, inf, None, b"a", None), delete(4, 5), get(6, 7, b"a"))

    def test_a_failed_swap_is_evidence_of_a_write(self) -> None:
        """A failed swap may be the only evidence of a write whose value was never read."""
        self.good(put(1, 2, b"a"), put(3, inf, b"b"), swap(4, 5, b"a", b"c", False))
        self.bad(put(1, 2, b"a"), swap(4, 5, b"a", b"c", False))

    def test_the_two_readers_of_dekker(self) -> None:
        """Two readers cannot see two writes in opposite orders."""
        writes = (put(1, 20, b"a"), put(2, 21, b"b"))
        self.bad(*writes, get(3, 4, b"a"), get(5, 6, b"b"), get(7, 8, b"a"))
        self.good(*writes, get(3, 4, b"a"), get(5, 6, b"b"), get(7, 8, b"b"))

    def test_a_refusal_names_the_culprit(self) -> None:
        """The result has the operations that could be explained, and those that could not."""
        stale = get(5, 6, b"a")
        found = refusal([put(1, 2, b"a"), put(3, 4, b"b"), stale, get(7, 8, b"b")])
        assert found is not None
        self.assertEqual(found.explained, (put(1, 2, b"a"), put(3, 4, b"b")))
        self.assertEqual(found.stuck, (stale,))

    def test_many_operations_at_once(self) -> None:
        """Two hundred overlapping writes, some without a response, are checked quickly."""
        operations = []
        for number in range(200):
            ended = inf if number % 10 == 9 else number * 2 + 9
            operations.append(put(number * 2, ended, b"%d" % number))
        self.good(*operations, get(500, 501, b"197"))
        self.bad(*operations, get(500, 501, b"150"))

    @settings(max_examples=200, deadline=None)
    @given(
        st.lists(st.tuples(st.sampled_from(OperationKind), *[st.integers(0, 2)] * 3, st.booleans()), max_size=5),
        st.data(),
    )
    def test_brute_force_agrees(
        self, drawn: list[tuple[OperationKind, int, int, int, bool]], data: st.DataObject
    ) -> None:
        """The search finds an order if and only if there is one."""
        values: list[Value] = [None, b"a", b"b"]
        moments = data.draw(st.permutations(range(2 * len(drawn))))
        operations = []
        for position, (kind, seen, value, expected, answered) in enumerate(drawn):
            first, last = sorted(moments[2 * position : 2 * position + 2])
            written = None if kind in (GET, DELETE) else values[max(value, 1)]
            shown = values[seen] if answered and (kind is GET or last % 2) else UNSEEN
            swapped = bool(last % 3) if kind is SWAP and answered else None
            ended = last if answered else inf
            operations.append(Operation(kind, first, ended, written, values[expected], shown, swapped))
        self.assertEqual(refusal(operations) is None, _some_order_explains(operations))


def _some_order_explains(operations: Sequence[Operation]) -> bool:
    answered = [each for each in operations if each.answered]
    others = [each for each in operations if not each.answered]
    chosen = chain.from_iterable(combinations(others, count) for count in range(len(others) + 1))
    return any(_explains(order) for some in chosen for order in permutations([*answered, *some]))


def _explains(order: Sequence[Operation]) -> bool:
    state: Value = None
    for position, operation in enumerate(order):
        if any(later.ended < operation.begun for later in order[position + 1 :]):
            return False
        fits, state = effect(state, operation)
        if not fits:
            return False
    return True
