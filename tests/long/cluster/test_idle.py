"""The CPU time of an idle cluster."""

import os
import threading
import time

from twisted.trial.unittest import SkipTest

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import TwistedkvProcess

# Of a core. Three members take 1 to 2 % each, depending on the machine; one that polls takes far more than this.
_IDLE_SHARE = 0.06
_IDLE_S = 5.0


class IdleTests(ServerCase):
    def test_idle_members_cost_little(self) -> None:
        """Three members without clients, with default timeouts, need little CPU time."""
        if os.getloadavg()[0] > 2.0 * (os.cpu_count() or 1):
            raise SkipTest(f"the machine is busy: load {os.getloadavg()[0]:.1f}")
        cluster = self.cluster_of(*[TwistedkvProcess] * 3)
        cluster.start()
        threading.Event().wait(2.0)  # what a start brings with it is over
        before = [each.cpu_nanoseconds() for each in cluster.members]
        began_s = time.monotonic()
        threading.Event().wait(_IDLE_S)
        took_s = time.monotonic() - began_s
        after = [each.cpu_nanoseconds() for each in cluster.members]
        shares = [(end - begin) / 1e9 / took_s for begin, end in zip(before, after, strict=True)]
        print("\nidle members: " + ", ".join(f"{share:.2%}" for share in shares) + " of a core")
        self.assertLess(max(shares), _IDLE_SHARE)
