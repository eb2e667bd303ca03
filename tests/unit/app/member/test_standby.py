"""When a standby takes over, with the answers of the database given by the test."""

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.members.workers import InlineWorker
from twistedkv.app.member.standby import CHECK_INTERVAL_S, RECONNECT_CHECKS, Standby
from twistedkv.storage.backend import BackendError
from twistedkv.storage.sql.log.dialect import MemberLock

BOTH = {MemberLock.STATE, MemberLock.WAL}
AWAY = BackendError("connection refused")


class ScriptedMonitor:
    """Returns or raises what the test has set."""

    def __init__(self) -> None:
        self.found: set[MemberLock] | BackendError = BOTH
        self.closed = False

    def held(self) -> set[MemberLock]:
        if isinstance(self.found, BackendError):
            raise self.found
        return self.found

    def close(self) -> None:
        self.closed = True


class StandbyTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.monitor = ScriptedMonitor()
        self.waits = 0
        self.standby = Standby(self.monitor, InlineWorker(), self.clock, self.on_waiting)  # type: ignore[arg-type]

    def on_waiting(self) -> None:
        self.waits += 1

    def begin(self, found: set[MemberLock] | BackendError) -> Deferred[None]:
        self.monitor.found = found
        return Deferred.fromCoroutine(self.standby.wait())

    def check(self, found: set[MemberLock] | BackendError, count: int = 1) -> None:
        """Let the standby find this so many times."""
        self.monitor.found = found
        self.clock.pump([CHECK_INTERVAL_S] * count)

    def test_first_process(self) -> None:
        """If no process has locked the database, this one starts at once."""
        self.successResultOf(self.begin(set()))
        self.assertEqual((self.waits, self.monitor.closed, self.clock.getDelayedCalls()), (0, True, []))

    def test_takes_over_when_the_other_process_ends(self) -> None:
        """A standby waits while the other process has its locks, and takes over at the first check without them."""
        waiting = self.begin(BOTH)
        self.check(BOTH, 1000)
        self.assertNoResult(waiting)
        self.assertEqual((self.waits, self.standby.reason), (1, "another process serves this member"))
        self.check(set())
        self.successResultOf(waiting)
        self.assertEqual((self.waits, self.standby.reason), (1, "this process is taking over"))

    def test_only_an_unreachable_database_is_a_warning(self) -> None:
        """Doctor refers to the log of a standby that cannot take over."""
        warnings = logged_warnings(self)
        self.begin(BOTH)
        self.check(AWAY, 3)
        self.assertEqual([str(AWAY) in warning for warning in warnings], [True])

    def test_log_is_not_locked(self) -> None:
        """A process that has lost the lock of the log gets the time to lock it again. If it is suspended, it does
        not."""
        waiting = self.begin(BOTH)
        self.check({MemberLock.STATE}, RECONNECT_CHECKS - 1)
        self.check(BOTH)
        self.check({MemberLock.STATE}, RECONNECT_CHECKS - 1)
        self.assertNoResult(waiting)
        self.check({MemberLock.STATE})
        self.successResultOf(waiting)

    def test_database_is_away(self) -> None:
        """After a failure of the database server, the process that served before gets the time to lock it again."""
        waiting = self.begin(BOTH)
        self.check(AWAY, 1000)
        self.assertEqual((self.waits, self.standby.reason), (1, "the database cannot be reached"))
        self.check(set(), RECONNECT_CHECKS - 1)
        self.assertNoResult(waiting)
        self.check(BOTH)
        self.assertEqual(self.standby.reason, "another process serves this member")
        self.check(AWAY)
        self.check(set(), RECONNECT_CHECKS)
        self.successResultOf(waiting)

    def test_new_session_is_refused(self) -> None:
        """Free locks in an old session are not enough, because another server may have become a primary."""
        waiting = self.begin(BOTH)
        self.patch(self.monitor, "close", lambda: setattr(self.monitor, "found", AWAY))
        self.check(set())
        self.assertNoResult(waiting)

    def test_start_while_the_database_is_away(self) -> None:
        """A process that cannot reach the database at its start waits for it."""
        waiting = self.begin(AWAY)
        self.assertEqual(self.waits, 1)
        self.check(set(), RECONNECT_CHECKS)
        self.successResultOf(waiting)

    def test_stop(self) -> None:
        """A standby that is stopped leaves nothing behind."""
        waiting = self.begin(BOTH)
        self.check(BOTH)
        waiting.cancel()
        self.failureResultOf(waiting)
        self.assertEqual((self.monitor.closed, self.clock.getDelayedCalls()), (True, []))
