"""A leader that is merely busy looks slower than its followers, but so would its successor."""

from bench.headline.generators import EtcdBenchmark, Load, Method
from tests.long import scaled
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import TwistedkvProcess

_LOAD_S = scaled(600)
_ROUND_S = 60  # This is longer than a slow leader waits before a transfer.
_FULL_LOAD = Load(Method.PUT, connections=50, streams=10)
_COMPACTION = ("--auto-compaction-retention", "1m")  # keeps the database below its quota


class BusyLeaderTests(ServerCase):
    longest_s = ServerCase.longest_s + _LOAD_S

    def test_full_load_changes_the_leader_at_most_once(self) -> None:
        """Each round of the load goes to the current leader, so a transfer never helps for long. No write fails."""
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=_COMPACTION)
        cluster.start()
        first_term = cluster.status(cluster.leader())["raftTerm"]
        remaining_s, rate = _LOAD_S, None
        while remaining_s > 0:
            sent = EtcdBenchmark().send(cluster.leader(), _FULL_LOAD, min(remaining_s, _ROUND_S), rate)
            remaining_s, rate = remaining_s - sent.seconds, sent.rate
        elections = cluster.status(cluster.leader())["raftTerm"] - first_term
        self.assertLessEqual(elections, 1, "\n".join(each.log_tail() for each in cluster.members))
