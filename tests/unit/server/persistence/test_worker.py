"""The storage thread: calls run in order on the thread, results arrive on the reactor's thread."""

from queue import Empty
from threading import Event, current_thread, get_ident
from weakref import ref

from twisted.internet.defer import CancelledError
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.workers import WAIT_S, SteppedReactor
from twistedkv.server.persistence.worker import StorageWorker, WorkerStoppedError


class StorageWorkerTests(SynchronousTestCase):
    """One thread, one queue."""

    def setUp(self) -> None:
        """Start a worker."""
        self.reactor = SteppedReactor()
        self.worker = StorageWorker(self.reactor, "test")
        self.worker.start()
        self.addCleanup(self.stop)

    def stop(self) -> None:
        """Stop the worker and run its remaining calls."""
        stopped = self.worker.stop()
        while not stopped.called:
            self.reactor.turn()
        self.successResultOf(stopped)

    def test_result_is_delivered_on_the_reactor(self) -> None:
        """The call runs on the storage thread with its arguments; its Deferred fires on the reactor's thread."""
        where: list[int] = []
        result = self.worker.run(lambda *args, **kwargs: (get_ident(), args, kwargs), 1, b"two", three=3)
        result.addCallback(lambda found: (where.append(get_ident()), found)[1])
        self.assertNoResult(result)
        self.reactor.turn()
        thread, args, kwargs = self.successResultOf(result)
        self.assertEqual((args, kwargs), ((1, b"two"), {"three": 3}))
        self.assertNotEqual(thread, get_ident())
        self.assertEqual(where, [get_ident()])

    def test_calls_run_in_order(self) -> None:
        """Calls run in the order of the requests, however long they take."""
        done: list[int] = []
        gate = Event()
        self.worker.run(gate.wait, WAIT_S)
        results = [self.worker.run(done.append, number) for number in range(100)]
        self.assertEqual(done, [])
        gate.set()
        for _ in range(101):
            self.reactor.turn()
        self.assertEqual(done, list(range(100)))
        for result in results:
            self.successResultOf(result)

    def test_failure_goes_to_its_own_deferred(self) -> None:
        """An exception only fails its own call, and the thread continues."""
        failed = self.worker.run(int, "no number")
        works = self.worker.run(int, "7")
        self.reactor.turn()
        self.failureResultOf(failed, ValueError)
        self.reactor.turn()
        self.assertEqual(self.successResultOf(works), 7)

    def test_cancelled_call_is_left_out(self) -> None:
        """A call cancelled before it starts does not run; the result of one that is running is dropped."""
        gate, entered, done = Event(), Event(), list[str]()

        def hold() -> None:
            entered.set()
            gate.wait(WAIT_S)

        running = self.worker.run(hold)
        waiting = self.worker.run(done.append, "waiting")
        entered.wait(WAIT_S)
        running.cancel()
        waiting.cancel()
        self.failureResultOf(running, CancelledError)
        self.failureResultOf(waiting, CancelledError)
        gate.set()
        last = self.worker.run(done.append, "last")
        while not last.called:
            self.reactor.turn()
        self.assertEqual(done, ["last"])

    def test_cancelled_call_is_freed(self) -> None:
        """While a call hangs, the cancelled calls behind it keep no memory."""
        gate = Event()
        self.addCleanup(gate.set)
        self.worker.run(gate.wait, WAIT_S)
        for _ in range(100):
            argument = Event()
            weak = ref(argument)
            waiting = self.worker.run(id, argument)
            del argument
            waiting.cancel()
            self.failureResultOf(waiting, CancelledError)
            self.assertIsNone(weak())
        self.assertLessEqual(self.worker._signals.qsize(), 1)

    def test_stop_finishes_what_is_queued(self) -> None:
        """Stopping waits for all earlier calls and for the end of the thread."""
        threads = [self.worker.run(current_thread) for _ in range(10)]
        stopped = self.worker.stop()
        for _ in range(10):
            self.reactor.turn()
        self.assertNoResult(stopped)
        self.reactor.turn()
        self.successResultOf(stopped)
        for thread in map(self.successResultOf, threads):
            self.assertFalse(thread.is_alive())
        self.assertTrue(self.reactor.idle)

    def test_nothing_runs_after_stop(self) -> None:
        """Calls after stop() fail immediately; a second stop() does nothing."""
        self.stop()
        self.failureResultOf(self.worker.run(int), WorkerStoppedError)
        self.successResultOf(self.worker.stop())
        self.assertRaises(Empty, self.reactor._calls.get_nowait)
