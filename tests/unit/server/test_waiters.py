"""Waiting for a proposal or an index."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.errors import RequestTimeoutError, StoppedError
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.server.waiters import ApplyWait, DeferredWaiter, RequestWaiters


class RequestWaitersTests(SynchronousTestCase):
    """Waiters by request id."""

    def test_each_waiter_is_taken_once(self) -> None:
        """A waiter is returned once. Requests of other members have none."""
        waiting, waiter = RequestWaiters(7.0), DeferredWaiter()
        waiting.add(1, waiter, 0.0)
        self.assertIsNone(waiting.take(2))
        self.assertIs(waiting.take(1), waiter)
        self.assertIsNone(waiting.take(1))
        self.assertEqual(len(waiting), 0)

    def test_the_oldest_waiters_time_out_first(self) -> None:
        """Only waiters whose timeout has passed are returned."""
        waiting = RequestWaiters(7.0)
        waiters = [DeferredWaiter() for _ in range(4)]
        for number, waiter in enumerate(waiters):
            waiting.add(number, waiter, float(number))
        self.assertEqual(waiting.expired(6.9), [])
        self.assertEqual(waiting.expired(8.0), list(enumerate(waiters[:2])))
        self.assertEqual(waiting.expired(8.0), [])
        self.assertEqual(waiting.empty(), waiters[2:])
        self.assertEqual(len(waiting), 0)

    def test_data_is_awaited_until_the_answer_or_the_cancellation(self) -> None:
        waiting = RequestWaiters(7.0)
        waiters = [DeferredWaiter() for _ in range(3)]
        for number, waiter in enumerate(waiters):
            waiting.add(number, waiter, 0.0, b"data")
        waiting.take(0)
        waiters[1].deferred.cancel()
        self.failureResultOf(waiters[1].deferred)
        self.assertEqual(list(waiting), [1, 2])
        self.assertEqual([waiting.awaited_data(number) for number in range(3)], [b"", b"", b"data"])

    def test_decoded_requests(self) -> None:
        """A decoded request is found by the data of its entry for as long as somebody waits for it."""
        waiting, put = RequestWaiters(7.0), PutRequest(key=b"k")
        ends = (lambda: waiting.take(1), lambda: waiting.expired(8.0), waiting.empty)
        for end in ends:
            waiting.add(1, DeferredWaiter(), 0.0, b"data", put)
            self.assertEqual(waiting.decoded(b"data"), (1, put))
            self.assertIsNone(waiting.decoded(b"other"))
            end()
            self.assertIsNone(waiting.decoded(b"data"))

    def test_deferred_waiter(self) -> None:
        """A DeferredWaiter fires with the response or the error."""
        answered, refused = DeferredWaiter(), DeferredWaiter()
        answered.reply(b"answer")
        refused.fail(StoppedError())
        self.assertEqual(self.successResultOf(answered.deferred), b"answer")
        self.failureResultOf(refused.deferred, StoppedError)


class _Unapplied:
    """A state without entries."""

    applied_index = 0


class ApplyWaitTests(SynchronousTestCase):
    """Callbacks by log index."""

    def test_callbacks_run_in_order_of_index(self) -> None:
        """Callbacks run once, by index and then in the order in which they were added."""
        wait, told = ApplyWait(_Unapplied(), Clock(), 7.0), list[str]()
        for index, name in ((5, "b"), (3, "a"), (5, "c"), (9, "d")):
            wait.when_applied(index, lambda name=name: told.append(name), self.fail)  # type: ignore[misc]
        wait.applied(2)
        self.assertEqual((told, len(wait)), ([], 4))
        wait.applied(7)
        wait.applied(7)
        self.assertEqual((told, len(wait)), (["a", "b", "c"], 1))

    def test_a_callback_may_wait_again(self) -> None:
        """A callback can wait for another index. If that is already reached, it runs immediately."""
        wait, told = ApplyWait(_Unapplied(), Clock(), 7.0), list[int]()

        def reached() -> None:
            told.append(1)
            if len(told) < 3:
                wait.when_applied(4 + len(told), reached, self.fail)

        wait.when_applied(4, reached, self.fail)
        wait.applied(5)
        self.assertEqual((len(told), len(wait)), (2, 1))

    def test_a_waiter_times_out(self) -> None:
        """A waiter whose index is not applied in time fails once, and later ones go on waiting."""
        clock, told = Clock(), list[object]()
        wait = ApplyWait(_Unapplied(), clock, 7.0)
        wait.when_applied(5, lambda: told.append("first"), lambda error: told.append(type(error)))
        clock.advance(6)
        wait.when_applied(4, lambda: told.append("second"), self.fail)
        wait.expire()
        self.assertEqual(told, [])
        clock.advance(1)
        wait.expire()
        wait.applied(5)
        self.assertEqual((told, len(wait)), ([RequestTimeoutError, "second"], 0))
