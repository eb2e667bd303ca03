"""The quota, with a database size set by the test."""

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.station import RecordedResult
from twistedkv.errors import NoSpaceError, RequestTimeoutError
from twistedkv.server.persistence.quota import MAX_REFUSED_BYTES, DatabaseQuota
from twistedkv.storage.backend import BackendError, Size

NO_ANSWER = "cannot measure the size of the database: no connection"


class QuotaTests(SynchronousTestCase):
    """A quota of 1,000 bytes, with 100 bytes that are not written yet."""

    def setUp(self) -> None:
        self.size = Size(500, 500)
        self.exempt_bytes = 0
        self.answers = True  # the database
        self.alarms: list[Deferred[None]] = []
        clock = Clock()
        self.quota = DatabaseQuota(1_000, self.measure, lambda: 100, lambda: self.exempt_bytes, self.raise_alarm, clock)
        self.quota.start()
        self.addCleanup(self.quota.stop)
        self.clock = clock

    def measure(self) -> Deferred[Size]:
        return succeed(self.size) if self.answers else fail(BackendError("no connection"))

    def raise_alarm(self) -> Deferred[None]:
        self.alarms.append(Deferred())
        return self.alarms[-1]

    def test_refused_when_the_alarm_is_raised(self) -> None:
        """Writes over the quota fail after the alarm is raised, once for all of them."""
        self.assertTrue(self.quota.admits(399, RecordedResult()))
        writes = [RecordedResult(), RecordedResult()]
        for write in writes:
            self.assertFalse(self.quota.admits(400, write))
        self.assertEqual(([write.error for write in writes], len(self.alarms)), ([None, None], 1))
        self.alarms[0].callback(None)
        for write in writes:
            self.assertIsInstance(write.error, NoSpaceError)
        self.assertFalse(self.quota.admits(400, RecordedResult()))
        self.assertEqual(len(self.alarms), 2)

    def test_refused_without_an_alarm(self) -> None:
        """A write over the quota fails even if the alarm cannot be raised."""
        write = RecordedResult()
        self.quota.admits(400, write)
        self.alarms[0].errback(RequestTimeoutError())
        self.assertIsInstance(write.error, NoSpaceError)

    def test_a_database_error(self) -> None:
        """The last known size is used, and each outage is logged once."""
        with capturedLogs() as events:
            for self.answers in (False, False, True, False):
                self.clock.advance(1)
        self.assertEqual([formatEvent(event) for event in events], 2 * [NO_ANSWER])
        self.assertFalse(self.quota.admits(400, RecordedResult()))

    def test_space_held_by_a_reader_does_not_count(self) -> None:
        """Space that a reader holds does not count: it is released after the read, while the alarm would remain."""
        self.size = Size(5_000, 500, held=4_500)
        self.clock.advance(1)
        self.assertTrue(self.quota.admits(399, RecordedResult()))
        self.assertFalse(self.quota.admits(400, RecordedResult()))

    def test_exempt_bytes(self) -> None:
        """What no command can delete does not count."""
        self.exempt_bytes = 300
        self.assertTrue(self.quota.admits(699, RecordedResult()))
        self.assertFalse(self.quota.admits(700, RecordedResult()))

    def test_alarm_that_takes_long(self) -> None:
        """Only a limited size of writes waits for an alarm, and the next alarm has the whole limit again."""
        for alarm in range(2):
            writes = [RecordedResult() for _ in range(3)]
            for write in writes:
                self.assertFalse(self.quota.admits(MAX_REFUSED_BYTES // 2, write))
            self.assertEqual([write.done for write in writes], [False, False, True])
            self.assertIsInstance(writes[-1].error, NoSpaceError)
            self.alarms[alarm].callback(None)
