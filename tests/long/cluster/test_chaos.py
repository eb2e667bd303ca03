"""A cluster of three keeps its guarantees under random faults: no acknowledged write is lost, and watches receive every
event once and in order.

If ``TWISTEDKV_SCALE`` makes the run two minutes or longer, an audit follows each fault.
"""

from random import Random

from tests.long import scaled
from tests.support.load.chaos import ELECTION_TIMEOUT_S, OPTIONS, Chaos
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.faults.tcpproxy import Network
from tests.support.servers.launchers.processes import TwistedkvProcess

_SECONDS = scaled(30)
_SEED = 1
_THOROUGH_S = 120.0


class ChaosTests(ServerCase):
    def test_every_promise_is_kept(self) -> None:
        """The audit finds no violation. In a long run, writes also resume soon after the leader was killed."""
        network = Network()
        self.addCleanup(network.close)
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=OPTIONS, network=network)
        thorough = _SECONDS >= _THOROUGH_S
        chaos = Chaos(cluster, network, Random(_SEED), thorough=thorough)
        self.addCleanup(chaos.stop)
        chaos.start()
        chaos.run(_SECONDS * 0.7)
        chaos.lose_leaders(20 if thorough else 2)
        chaos.finish()
        print(f"\nseed {_SEED}, {chaos.summary()}")
        self.assertGreater(chaos.auditor.acknowledged, _SECONDS)
        if thorough:
            for downtime in chaos.downtimes:  # a second election may take as long as the first
                self.assertLess(downtime.seconds, (1 + 2 * downtime.elections) * ELECTION_TIMEOUT_S, downtime)
            self.assertLessEqual(sum(each.elections > 1 for each in chaos.downtimes), 1 + len(chaos.downtimes) // 10)
            self.assertGreater(sum(each.log_since().count("installed the snapshot") for each in cluster.members), 0)
