"""The background scan of the database."""

from collections.abc import Callable, Iterator
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.task import Clock
from twisted.logger import LogLevel, capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.server.tasks.scrub import DatabaseScrubber
from twistedkv.storage.backend import BackendError


class Database:
    """Both the member's database and its backend. The second step of each pass fails while ``is_failing``."""

    def __init__(self) -> None:
        self.backend = self
        self.is_failing = True
        self.passes = 0

    def run(self, function: Callable[[object], Any]) -> Deferred[Any]:
        return maybeDeferred(function, self)

    def scrub(self) -> Iterator[None]:
        yield
        if self.is_failing:
            raise BackendError("cannot read")
        self.passes += 1


class ScrubTests(SynchronousTestCase):
    def test_first_pass_begins_at_the_start(self) -> None:
        """The pass over a new database is complete before clients can fill it."""
        database, passes = Database(), []
        database.scrub = lambda: passes.append("begun") or iter(())
        DatabaseScrubber(database, Clock()).startService()
        self.assertEqual(passes, ["begun"])

    def test_error(self) -> None:
        """An error is logged once as an error, and the pass is repeated until it succeeds. Then there is a pause."""
        clock, database = Clock(), Database()
        DatabaseScrubber(database, clock).startService()
        with capturedLogs() as events:
            clock.pump([1] * 60)
        self.assertEqual([event["log_level"] for event in events], [LogLevel.error])
        database.is_failing = False
        clock.pump([1] * 60)
        self.assertEqual(database.passes, 1)
