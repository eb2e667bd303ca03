"""The crash test for a member with a standby, which takes over after each kill."""

import time
from random import Random

from tests.support.load.crash import CrashTest
from tests.support.servers.cases.standby import StandbyPair


class TakeoverTest(CrashTest):
    """Rounds of load, kill, takeover and audit. The killed process then becomes the standby.

    Attributes:
        durations_s: from each kill until the other process served.
    """

    def __init__(self, pair: StandbyPair, random: Random, writers: int = 6) -> None:
        super().__init__(pair.active, random, writers)
        self.durations_s: list[float] = []
        self._pair = pair

    def restart(self) -> None:
        began_s = time.monotonic()
        self._pair.swap()
        self.durations_s.append(time.monotonic() - began_s)
        self.server = self._pair.active
        self._pair.standby.spawn()
        self._pair.standby.wait_until_waiting()
