"""Which member doctor blames for lag and for lost packets."""

from datetime import UTC, datetime

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.facts import member, probe_of
from twistedkv.admin.facts import ClusterFacts
from twistedkv.admin.slowmembers import check_cpu, check_packet_loss


def texts(check, metrics):
    members = [member(number, probe_of(each)) for number, each in enumerate(metrics, 1)]
    return [finding.text for finding in check(ClusterFacts(datetime.now(UTC), members))]


class SlowMemberTests(SynchronousTestCase):
    def test_lag_counts_if_it_is_long_and_unlike_the_others(self):
        for lags_s, expected in (((0, 0.025, 0), ["m2"]), ((0, 0.01, 0), []), ((0.06, 0.2, 0.1), []), ((), [])):
            metrics = [{"twistedkv_reactor_lag_recent_seconds": lag_s} for lag_s in lags_s]
            self.assertEqual([text.split()[0] for text in texts(check_cpu, [*metrics, {}])], expected)

    def test_the_place_of_packet_loss(self):
        """Each member sends 100 packets to each other one, except for the last, which reports nothing."""
        two_members = {(one, other): 9 for one in (1, 2) for other in range(1, 6)}
        for size, lost, expected in (
            (3, {(1, 2): 2, (2, 3): 2}, []),
            (3, {(2, 1): 9, (2, 3): 2}, ["the network of m2"]),
            (3, {(1, 3): 9, (2, 3): 9}, ["the network of m3"]),
            (3, {(2, 3): 9, (1, 2): 1}, ["the link between m2 and m3"]),
            (2, {(1, 2): 9}, ["the link between m1 and m2"]),
            (5, two_members, ["the network of m1", "the network of m2"]),
        ):
            metrics = [
                {
                    f'twistedkv_peer_recent_{kind}_packets{{To="{other}"}}': count
                    for other in range(1, size + 1)
                    for kind, count in (("sent", 100), ("lost", lost.get((one, other), 0)))
                }
                for one in range(1, size)
            ]
            self.assertEqual([text.split(" lost")[0] for text in texts(check_packet_loss, [*metrics, {}])], expected)
