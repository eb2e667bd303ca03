"""When leases expire, with a fake clock: none expires early."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from twistedkv.state.deadlines import RETRY_S, LeaseDeadlines

_IDS = (1, 2, -5)


def ended(deadlines: LeaseDeadlines, now_s: float, limit: int) -> list[int]:
    """At most ``limit`` expired leases."""
    found: list[int] = []
    while len(found) < limit and deadlines.is_due(now_s):
        if (lease_id := deadlines.check_first(now_s)) is not None:
            found.append(lease_id)
    return found


class DeadlinesTests(SynchronousTestCase):
    """When leases expire."""

    def setUp(self) -> None:
        self.deadlines = LeaseDeadlines()

    def test_lease_expires_on_time(self) -> None:
        """A lease is reported once its deadline has passed, and never earlier."""
        self.deadlines.set(7, 5.0)
        self.assertEqual((self.deadlines.end_s(7), self.deadlines.end_s(8)), (5.0, None))
        self.assertEqual(ended(self.deadlines, 4.999, 10), [])
        self.assertEqual(ended(self.deadlines, 5.0, 10), [7])

    def test_a_renewed_lease_ends_later(self) -> None:
        """A renewed lease is not reported before its new deadline."""
        self.deadlines.set(7, 5.0)
        self.deadlines.set(7, 9.0)
        self.assertEqual(ended(self.deadlines, 8.9, 10), [])
        self.assertEqual(ended(self.deadlines, 9.0, 10), [7])

    def test_reused_id_may_expire_sooner(self) -> None:
        """A new lease with the id of a revoked one expires once, at its own deadline."""
        self.deadlines.set(7, 100.0)
        self.deadlines.forget(7)
        self.deadlines.set(7, 5.0)
        self.assertEqual(ended(self.deadlines, 5.0, 10), [7])
        self.deadlines.forget(7)
        self.assertEqual(ended(self.deadlines, 200.0, 10), [])

    def test_unrevoked_leases_are_returned_again(self) -> None:
        """An expired lease is reported again every few seconds until it is revoked, not at every check."""
        self.deadlines.set(7, 5.0)
        self.assertEqual(ended(self.deadlines, 5.0, 10), [7])
        self.assertEqual(ended(self.deadlines, 5.0 + RETRY_S - 0.1, 10), [])
        self.assertEqual(ended(self.deadlines, 5.0 + RETRY_S, 10), [7])

    def test_limit_and_order(self) -> None:
        """If many leases expire together, some are reported only at the next check."""
        for lease_id in range(1, 8):
            self.deadlines.set(lease_id, 10.0 - lease_id)
        self.assertEqual(ended(self.deadlines, 20.0, 3), [7, 6, 5])
        self.assertEqual(ended(self.deadlines, 20.0, 3), [4, 3, 2])
        self.assertEqual(ended(self.deadlines, 20.0, 3), [1])

    def test_forgetting_some(self) -> None:
        """Leases can be removed a few at a time."""
        for lease_id in _IDS:
            self.deadlines.set(lease_id, 10.0)
        self.deadlines.forget_some(2)
        self.assertEqual((len(self.deadlines), len(ended(self.deadlines, 10.0, 10))), (1, 1))
        self.deadlines.forget_some(2)
        self.assertEqual((len(self.deadlines), ended(self.deadlines, 100.0, 10)), (0, []))

    def test_no_stale_entries(self) -> None:
        """A lease has one place in the queue, however often it was revoked, granted or renewed."""
        for end_s in (9e9, 8e9, 7e9):
            self.deadlines.forget(7)
            self.deadlines.set(7, end_s)
            self.deadlines.set(7, end_s - 5)
            self.deadlines.set(7, end_s + 5)
        self.assertEqual(len(self.deadlines._queue), 1)

    @examples()
    @given(
        st.lists(
            st.one_of(
                st.tuples(st.just("set"), st.sampled_from(_IDS), st.integers(0, 20)),
                st.tuples(st.just("forget"), st.sampled_from(_IDS), st.just(0)),
                st.tuples(st.just("look"), st.integers(1, 3), st.integers(0, 5)),
            )
        )
    )
    def test_matches_a_dictionary(self, steps: list[tuple[str, int, int]]) -> None:
        """After random changes, each check reports exactly the expired leases."""
        deadlines, ends_s = LeaseDeadlines(), dict[int, float]()
        named_s = dict[int, float]()  # when a lease was named last
        now_s = 0.0
        for step, first, second in steps:
            if step == "set" and ends_s.get(first, now_s + 1) > now_s:  # what has ended is not renewed
                end_s = max(ends_s.get(first, 0.0), now_s + second)  # nor is an end ever moved forward
                ends_s[first] = end_s
                deadlines.set(first, end_s)
            elif step == "forget":
                ends_s.pop(first, None)
                named_s.pop(first, None)
                deadlines.forget(first)
            elif step == "look":
                now_s += second
                due = {
                    each
                    for each, end_s in ends_s.items()
                    if end_s <= now_s and named_s.get(each, -RETRY_S) + RETRY_S <= now_s
                }
                found = ended(deadlines, now_s, first)
                self.assertEqual(len(found), min(first, len(due)))
                self.assertLessEqual(set(found), due)
                named_s.update(dict.fromkeys(found, now_s))
