"""When a standby reads the keys, with a replica whose answers the test gives."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.workers import InlineWorker, SteppedWorker
from twistedkv.app.data.preloader import INTERVAL_S, KeyPreloader
from twistedkv.storage.sql.log.keyreplica import ReplicaError


class ScriptedReplica:
    """Returns or raises what the test has set."""

    def __init__(self, *answers: bool | ReplicaError) -> None:
        self.answers = list(answers)
        self.closed = False

    def update(self) -> bool:
        answer = self.answers.pop(0)
        if isinstance(answer, ReplicaError):
            raise answer
        return answer

    def finish(self) -> str:
        return "the keys"

    def close(self) -> None:
        self.closed = True


class KeyPreloaderTests(SynchronousTestCase):
    def start(self, replica: ScriptedReplica, worker: InlineWorker) -> KeyPreloader:
        self.clock = Clock()
        preloader = KeyPreloader(replica, worker, self.clock)  # type: ignore[arg-type]
        preloader.start()
        return preloader

    def test_reads_until_complete_and_then_at_intervals(self) -> None:
        """The preloader reads without a pause until it has everything, and then at intervals, also after errors."""
        replica = ScriptedReplica(False, False, True, ReplicaError("away"), False, True)
        self.start(replica, InlineWorker())
        self.assertEqual(len(replica.answers), 3)
        for left in (2, 0):
            self.clock.advance(INTERVAL_S)
            self.assertEqual(len(replica.answers), left)

    def test_updates_after_an_unexpected_error(self) -> None:
        """The error is logged, and the keys are loaded in the next interval."""
        replica = ScriptedReplica()
        self.start(replica, InlineWorker())
        self.assertEqual(len(self.flushLoggedErrors(IndexError)), 1)
        replica.answers = [False, True]
        self.clock.advance(INTERVAL_S)
        self.assertEqual(replica.answers, [])

    def test_finish(self) -> None:
        """The keys are handed over after the step that is being taken, without taking more."""
        replica, worker = ScriptedReplica(False), SteppedWorker()
        finished = Deferred.fromCoroutine(self.start(replica, worker).finish())
        worker.drain()
        self.assertEqual(self.successResultOf(finished), "the keys")
        self.assertEqual((replica.answers, self.clock.getDelayedCalls()), ([], []))

    def test_unexpected_errors(self) -> None:
        """Whatever goes wrong, the process can take over, and loads the keys then."""
        replica = ScriptedReplica()
        preloader = self.start(replica, InlineWorker())
        self.patch(replica, "finish", lambda: replica.answers[0])
        self.assertIsNone(self.successResultOf(Deferred.fromCoroutine(preloader.finish())))
        self.assertEqual(len(self.flushLoggedErrors(IndexError)), 2)

    def test_stop_during_a_takeover(self) -> None:
        """A process that is stopped while it takes over does not start first."""
        finished = Deferred.fromCoroutine(self.start(ScriptedReplica(False), SteppedWorker()).finish())
        finished.cancel()
        self.failureResultOf(finished, CancelledError)

    def test_stop(self) -> None:
        """A standby that is stopped does not read the rest, and leaves nothing behind."""
        replica, worker = ScriptedReplica(False), SteppedWorker()
        stopped = Deferred.fromCoroutine(self.start(replica, worker).stop())
        worker.drain()
        self.successResultOf(stopped)
        self.assertEqual((replica.closed, self.clock.getDelayedCalls()), (True, []))
