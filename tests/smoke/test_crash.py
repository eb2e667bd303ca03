"""A member that is killed under load keeps every acknowledged write. The long tests kill it many times."""

from random import Random

from tests.support.load.crash import FAST_ELECTION, CrashTest
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import TwistedkvProcess


class CrashTests(ServerCase):
    def test_acknowledged_writes_survive_kill_9(self) -> None:
        """After ``kill -9`` under load, no acknowledged write is lost and no revision is used twice."""
        crash_test = CrashTest(*self.start(TwistedkvProcess, options=FAST_ELECTION), Random(1))
        crash_test.round(0)
        self.assertGreaterEqual(crash_test.auditor.acknowledged, 20)
