"""The service that drives Raft."""

from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.app.member.raft import RaftService


class IdleMember:
    """A member that has only a clock and a database, which lacks all attributes at first."""

    def __init__(self) -> None:
        self.reactor = Clock()
        self.state = SimpleNamespace(database=None)

    def start(self) -> None:
        pass

    async def stop(self) -> None:
        pass


class RaftServiceTests(SynchronousTestCase):
    def test_error_in_the_check_for_stalls(self) -> None:
        """A write that hangs is still reported afterwards, and the service can still be stopped."""
        member = IdleMember()
        service = RaftService(member, on_stopping=lambda: None)  # type: ignore[arg-type]
        service.startService()
        member.reactor.advance(10)
        self.assertEqual(len(self.flushLoggedErrors(AttributeError)), 1)
        member.state.database = SimpleNamespace(stalled_s=60.0, failure=None)
        with capturedLogs() as events:
            member.reactor.advance(10)
        self.assertEqual(list(map(formatEvent, events)), ["the database has not answered a write for 60 s"])
        self.successResultOf(service.stopService())
        self.assertEqual(member.reactor.getDelayedCalls(), [])
